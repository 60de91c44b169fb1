apiVersion: v2
name: copygate-csi
description: CSI driver for an existing Copygate cluster
type: application
version: 0.8.0
appVersion: "0.8.0"
# The NBD server is a sidecar container, which stops after the driver.
kubeVersion: ">=1.29.0-0"
