# helm install ballast deploy/helm --namespace ballast-system --values FILE        (docs/guide/install.md)
# `cluster`, `nodes` and the image's name must be given. A value that is not listed here is refused by its name.
# What changes of `nodes`, `settings`, `metrics`, `nvme` and `logLevel` counts after a restart: delete the ballastd pods one after the
# other, each when `ballastctl status` says that all is well.

# uuidgen, once for the cluster, and never changed.
cluster: ""

# One, three or five storage nodes, by their names in Kubernetes, with the address that the others and all hosts reach them
# by. Ids and names stay for ever. As an example:
#   - id: 1
#     name: node-a
#     address: 10.0.0.1
#     pool: /dev/disk/by-id/nvme-example_0001       # or pools: [DISK, DISK], on a node with several
# An `address` may be a host name. A node listens there, unless it has `listen`: an IP address, or 0.0.0.0 for all. It needs
# that where it knows its own name as 127.0.1.1, as Debian does.
nodes: []

# Where /metrics and the kubelet's probes are answered on each node. Empty: where it listens, which must be the node's
# InternalIP then. 0.0.0.0 where storage has a network of its own.
metrics: ""

# Whether the nodes also serve NVMe/TCP, on port 4420. In a cluster that runs an older version, first update all nodes:
# one of that version would not start with this configuration.
nvme: false

# error, warn, info, debug or trace. Empty: info.
logLevel: ""

# Further lines for each node's configuration, which docs/reference/configuration.md explains.
settings:
  # Keys that stand before all tables: level_max = 5
  keys: ""
  # Tables with their keys, but not [listen], [log] and [[nodes]], which are made of the above.
  tables: ""

# One image has all programs; deploy/Containerfile makes it. Without a tag it is the chart's appVersion. A digest belongs to
# the tag: 0.1.0@sha256:...
image: {name: registry.example/ballast, tag: "", pullSecrets: []}

# Where the images of Kubernetes' sidecars come from.
sidecars: registry.k8s.io/sig-storage

# Whether pools are files below /var/lib/ballast instead of disks: ballastd needs no privileged container then.
filePools: false

# Whether VolumeSnapshots are served, with the VolumeSnapshotClass ballast. The cluster needs the snapshot API first: its
# distribution's, or deploy/snapshot-controller. The chart never installs or removes that API.
snapshots: false

# In place of what manifests/ballastd.yaml gives ballastd; 512Mi more for each further pool.
resources: {}

# The class of claims that name none: ballast or ballast-retain. Empty: neither.
defaultStorageClass: ""
