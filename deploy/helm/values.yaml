# helm install ballast deploy/helm --namespace ballast-system --values FILE
# See docs/guide/install.md. `cluster`, `nodes` and the image's name are required, and unknown
# values are rejected. Changes to `nodes`, `settings`, `metrics`, `nvme` and `logLevel` need a
# restart: delete the ballastd pods one at a time, and wait for `ballastctl status` to report ok in
# between. Or set `restartOnChange`.

# The cluster's id. Generate it once with uuidgen, and never change it.
cluster: ""

# One, three or five storage nodes, each with its name in Kubernetes and the address at which peers
# and hosts reach it. Ids and names never change. For example:
#   - id: 1
#     name: node-a
#     address: 10.0.0.1
#     pool: /dev/disk/by-id/nvme-example_0001       # or, for several, pools: [DISK, DISK]
# `address` may be a host name. A node listens there, unless `listen` gives an IP address or
# 0.0.0.0. Set `listen` if the machine resolves its own name to 127.0.1.1, as Debian does.
nodes: []

# The address for /metrics and the kubelet's probes. If empty, the node's listening address, which
# must then be its InternalIP. Use 0.0.0.0 if storage has a network of its own.
metrics: ""

# Whether the nodes also serve NVMe/TCP, on port 4420. Nodes of release 0.0.1 do not start with this
# setting, so update them all first.
nvme: false

# error, warn, info, debug or trace. Empty: info.
logLevel: ""

# Further lines for each node's configuration, which docs/reference/configuration.md explains.
settings:
  # Top-level keys, such as: level_max = 5
  keys: ""
  # Tables with their keys, except [listen], [log] and [[nodes]], which the chart generates.
  tables: ""

# One image has all programs; deploy/Containerfile builds it. The tag defaults to the chart's
# appVersion. Append a digest to the tag: 0.2.0@sha256:...
image: {name: registry.example/ballast, tag: "", pullSecrets: []}

# Where the images of Kubernetes' sidecars come from.
sidecars: registry.k8s.io/sig-storage

# Whether pools are files below /var/lib/ballast instead of disks: ballastd needs no privileged
# container then.
filePools: false

# Whether VolumeSnapshots are served, with the VolumeSnapshotClass ballast. The cluster needs the
# snapshot API first: its distribution's, or deploy/snapshot-controller. The chart never installs or
# removes that API.
snapshots: false

# Replaces ballastd's resources as a whole, which are 1 CPU and 3Gi of memory. Add 768Mi for
# each further pool (docs/guide/memory.md). To change only one, use pods.storage.resources.
resources: {}

# The StorageClass for claims that name none: ballast or ballast-retain. If empty, neither.
defaultStorageClass: ""

# Whether the node plugin loads the kernel's nbd and nvme-tcp. Set false where no container may, as
# on Talos, and have the machine load at least one of them.
loadModules: true

# The kubelet's folder on the nodes (its --root-dir).
kubeletDir: /var/lib/kubelet

# Changes to the pods of storage, nodePlugin, controller and snapshotter. For example:
#   controller:
#     nodeSelector: {pool: system}        # added to the manifest's
#     affinity: {nodeAffinity: ...}       # the same
#     tolerations: [{operator: Exists}]   # instead of the manifest's
#     priorityClassName: storage          # the same; "" for none
#     resources: {requests: {cpu: 250m}}  # of Ballast's own container
# A resource that is named gets only the request and limit given here. The others keep theirs.
pods: {}

# Whether to make the ResourceQuota without which GKE refuses the system priority classes.
priorityQuota: false

# Replicas of the volumes of both StorageClasses. One storage node needs 1. Kubernetes can't change
# a class, so delete both before you upgrade to another number. Existing volumes keep theirs.
replicas: 3

# Pods of the driver's controller, each on another node. A Kubernetes of one node needs 1.
controllers: 2

# For the Prometheus Operator, whose definitions the cluster must have: PodMonitors for ballastd and
# the controller's sidecars, and a PrometheusRule with the alerts. `labels` are those by which your
# Prometheus selects such objects.
prometheus: {podMonitor: false, rules: false, labels: {}}

# Whether an upgrade that changes the configuration replaces the pods that read it. As with a new
# image, ballastd's go one at a time, a minute apart, without waiting for replicas to catch up.
restartOnChange: false
