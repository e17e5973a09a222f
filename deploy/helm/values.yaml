# docs/guide/install.md shows how to install the chart. You must set `image.name`, and exactly one
# of `disks`, `directory` and `nodes`. Unknown values are rejected.

# One path pattern for each pool of a node, such as /dev/disk/by-id/nvme-*. A joining node FORMATS
# the one empty disk that matches a pattern, and leaves all other disks untouched.
disks: []

# Instead of `disks`: a directory on each node, and the size of the pool file to create there, such
# as 100GiB. With a pool file, ballastd needs no privileged container.
directory: ""
size: ""

# The cluster's id, which never changes. With `disks` or `directory`, leave it empty for a new
# cluster, or set it to reuse existing pools. With `nodes`, generate the id once with uuidgen.
cluster: ""

# Instead of `disks`: a static list of all storage nodes (docs/guide/listed-nodes.md). Give each
# node's name in Kubernetes, and the address at which peers and hosts reach the node. Ids and names
# never change. For example:
#   - id: 1
#     name: node-a
#     address: 10.0.0.1
#     pool: /dev/disk/by-id/nvme-example_0001       # or, for several, pools: [DISK, DISK]
# `address` may be a host name. A node listens on `address`, unless `listen` gives an IP address or
# 0.0.0.0. Set `listen` if the machine resolves its own name to 127.0.1.1, as Debian does.
nodes: []

# Mutual TLS on every connection, with certificates issued by the operator (docs/guide/security.md).
# With `disks` or `directory`, empty means `required`, and you must set `tls` if you set `cluster`.
# A static node list (`nodes`) has no TLS: set `off` explicitly, or new pools are not formatted.
# On a running cluster, change the value one step at a time: off, storage, optional, required.
tls: ""

# The listen address for /metrics and the kubelet's probes. Empty means the node's listen address,
# which must then be the node's InternalIP. Use 0.0.0.0 if storage has a separate network.
metrics: ""

# Whether the nodes in `nodes` also serve NVMe/TCP, on port 4420. With `disks` or `directory`, nodes
# always serve NVMe/TCP.
nvme: false

# error, warn, info, debug or trace. Empty means info.
logLevel: ""

# Extra lines for each node's configuration file (docs/reference/configuration.md).
settings:
  # Top-level keys, such as: level_max = 6
  keys: ""
  # Tables with their keys, except [listen], [log] and [[nodes]], which the chart generates. In
  # [tls], only `plain_hosts` and `hosts` are allowed.
  tables: ""

# A Vault that decrypts the key files in the Secret ballast-keys (docs/reference/chart.md#vault).
# The storage pods log in with their service account, ballastd. Set `address`, `key` and `role`.
vault:
  # Such as https://vault.example.com:8200.
  address: ""
  # The transit engine's key, and the engine's mount path. An empty path means transit.
  key: ""
  mount: ""
  # The Kubernetes auth method's role, and the method's mount path. An empty path means kubernetes.
  role: ""
  authMount: ""
  # The audience of the pods' token, which the role must name too. Empty means vault.
  audience: ""
  # The name of a Secret or a ConfigMap with the CA of Vault's certificate, and the CA's key in that
  # object. An empty key means ca.crt. Without a name, the image's public CAs apply.
  ca: {secret: "", configMap: "", key: ""}

# The image with all of Ballast's binaries, built from deploy/Containerfile. The tag defaults to the
# chart's appVersion. To pin a digest, append it to the tag: 0.3.0@sha256:...
image: {name: registry.example/ballast, tag: "", pullSecrets: []}

# The registry path of the Kubernetes CSI sidecar images.
sidecars: registry.k8s.io/sig-storage

# Whether the pools in `nodes` or `disks` are files under /var/lib/ballast. With pool files,
# ballastd needs no privileged container.
filePools: false

# Whether to support VolumeSnapshots, with the VolumeSnapshotClass ballast. Use true if the cluster
# already has the snapshot API. Otherwise use with-api, which also installs a snapshot controller
# and the CRDs. The chart never removes the CRDs.
snapshots: false

# Whether to also support VolumeGroupSnapshots, with the VolumeGroupSnapshotClass ballast.
# `snapshots: with-api` installs the group snapshot API. Otherwise, install that API first.
groupSnapshots: false

# The name of a Secret with backup.toml and the files that backup.toml refers to. If set, the chart
# runs a worker for backups and restores (docs/guide/kubernetes-backups.md).
backupSecret: ""

# Annotations of the worker's service account, ballast-backup, such as eks.amazonaws.com/role-arn.
# With a role, the Secret needs no credentials. A change restarts the worker.
backupServiceAccount: {annotations: {}}

# Replaces all resources of the ballastd container. The default is 1 CPU and 3Gi of memory, plus
# 768Mi for each entry of `disks` after the first. If you add pools in another way, add 768Mi for
# each yourself (docs/guide/sizing.md). To change only one resource, use pods.storage.resources.
resources: {}

# The default StorageClass: ballast or ballast-retain. If empty, neither becomes the default.
defaultStorageClass: ""

# Whether the node plugin loads the kernel modules nbd, nvme-tcp and tls. Set false if containers
# may not load modules, as on Talos. The machine must then load tls, and nbd or nvme-tcp or both.
loadModules: true

# Whether an unprivileged ballastd gets CAP_SYS_RESOURCE (docs/guide/sizing.md). Set false only if
# containers may not have this capability, and the pod fails with "unable to apply caps".
sysResource: true

# The kubelet's directory on the nodes (the kubelet's --root-dir).
kubeletDir: /var/lib/kubelet

# Overrides for the pods of storage, nodePlugin, controller, snapshotter and backup. For example:
#   controller:
#     nodeSelector: {pool: system}        # merged with the default
#     affinity: {nodeAffinity: ...}       # merged with the default
#     tolerations: [{operator: Exists}]   # replaces the default
#     priorityClassName: storage          # replaces the default; "" for none
#     resources: {requests: {cpu: 250m}}  # for Ballast's own container
# A resource named here gets only the request and limit given here. Other resources are unchanged.
# The operator is scheduled like the controller, and the snapshot controller like the snapshotter.
pods: {}

# Whether to create the ResourceQuota that GKE requires for pods with system priority classes.
priorityQuota: false

# The replica count in both StorageClasses. Use 1 if there is only one storage node. Kubernetes
# cannot change a StorageClass, so delete both classes before you upgrade with a different count.
# Existing volumes keep their replica count.
replicas: 3

# The number of CSI controller pods, each on a different node. Use 1 on a single-node cluster.
controllers: 2

# Objects for the Prometheus Operator, whose CRDs must be installed. `podMonitor` creates
# PodMonitors for ballastd and the controller's sidecars, and `rules` creates a PrometheusRule with
# the alerts. Set `labels` to the labels by which your Prometheus selects such objects.
prometheus: {podMonitor: false, rules: false, labels: {}}

# `dashboards` creates ConfigMaps with the dashboards, for Grafana's sidecar. Set `labels` to the
# labels that the sidecar looks for (default: grafana_dashboard: "1"), and `namespace` to a
# namespace that the sidecar watches (default: the release's). `annotations` can name a Grafana
# folder, if the sidecar is configured to read such an annotation.
grafana: {dashboards: false, namespace: "", labels: {}, annotations: {}}

# The URL of the directory `docs` in your copy of the repository. The alerts' runbook_url and the
# dashboards' links to the guide begin with this URL (docs/guide/monitoring.md).
docsUrl: ""

# With `nodes`: whether an upgrade that changes the configuration restarts the affected pods. As
# with a new image, the ballastd pods restart one at a time, a minute apart, without waiting for
# replicas to catch up. With `disks` or `directory`, the pods always restart, and each waits until
# the previous node is in sync.
restartOnChange: false
