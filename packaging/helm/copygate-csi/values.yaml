# Addresses of the metadata servers, such as [10.0.0.1:6700, 10.0.0.2:6700]. Required.
mds: []
# Their gRPC addresses, if the ports are not those above plus 1.
mdsGrpc: []
# The Secret with identity.pem and ca-cert.pem, in the release's namespace. Empty for an open cluster.
identitySecret: copygate-identity

# The directory of the Copygate cluster that holds the volumes, and the name of the driver. Each
# release needs its own. Do not change them after the first volume has been created.
directory: kubernetes
driverName: csi.copygate.io
# Move deleted volumes to the recycle bin instead of freeing their space.
recycleBin: false

image:
  # Where you have pushed the result of `make image`. Required.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

storageClass:
  create: true
  name: copygate
  default: false
  reclaimPolicy: Delete
  fsType: ext4
  # The pool and the IO limits; see docs/kubernetes.md.
  parameters: {}
  mountOptions: [discard]

# ReadWriteMany claims; see docs/kubernetes-shared.md.
shared:
  enabled: false
  storageClass:
    create: true
    name: copygate-shared
    reclaimPolicy: Delete
    # pool and trash.
    parameters: {}
    mountOptions: []
  # Of the container `mounts` on each node. Set no memory limit: its mounts fail when it restarts.
  resources:
    requests: {cpu: 50m, memory: 128Mi}

snapshots:
  # true, false, or auto: if the VolumeSnapshot API is installed.
  enabled: auto
  className: copygate
  deletionPolicy: Delete

controller:
  replicas: 2
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: []

node:
  # nbd or ublk.
  attachBy: nbd
  kubeletDir: /var/lib/kubelet
  # Set no memory limit: IO waits while a container restarts.
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  nodeSelector: {kubernetes.io/os: linux}
  tolerations:
    - operator: Exists

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v5.3.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.9.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v1.14.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.3.0
  registrar: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.14.0
