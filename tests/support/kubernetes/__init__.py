# SPDX-License-Identifier: BSD-3-Clause
"""A Kubernetes cluster whose one node is a virtual machine. Start with cluster.py.

All addresses exist only in the cluster's network namespace, which has no route to the outside.
"""

HOST = "10.213.72.1"
NODE = "10.213.72.2"
PODS = "10.213.73.0/24"
SERVICES = "10.213.74.0/24"
API_SERVER = "10.213.74.1"
"""The address of the Service `kubernetes`. The API server listens there, so no proxy is needed."""

SHELL_PORT, CONTROLLER_PORT, REGISTRAR_PORT = 7000, 7001, 7002
NODE_NAME = "node1"
DRIVER = "csi.copygate.io"
