# The cluster, to be changed: ids, names, addresses and pools. docs/reference/configuration.md explains every key.
# One file per storage node, named after the node in Kubernetes: the DaemonSet picks its own by that name.
# The addresses here are the nodes' InternalIP, where the kubelet probes: with a network of its own for storage let `metrics`
# listen on 0.0.0.0. `cluster` and [[nodes]] are the same in all of them. Changes need a restart of the pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ballast
  namespace: ballast-system
data:
  # Where ballast-csi asks: listen.grpc of all storage nodes. Any of them will do, and the next one if it does not answer.
  endpoints: http://10.0.0.1:7431,http://10.0.0.2:7431,http://10.0.0.3:7431
  node-a.toml: |
    # uuidgen, once for the cluster, and never changed.
    cluster = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21"
    node = 1
    # Made once with `ballastd format` (deploy/examples/format-pool.yaml). By id: /dev/sdX may be another disk tomorrow.
    pool = "/dev/disk/by-id/nvme-example_0001"

    [listen]
    nbd = ["10.0.0.1:10809"]
    nvme = "10.0.0.1:4420"
    grpc = "10.0.0.1:7431"
    metrics = "10.0.0.1:7432"

    [log]
    format = "json"

    # The names are those of the nodes in Kubernetes: ballast-csi finds by them which host has replicas.
    [[nodes]]
    id = 1
    name = "node-a"
    peer = "10.0.0.1:7430"
    [[nodes]]
    id = 2
    name = "node-b"
    peer = "10.0.0.2:7430"
    [[nodes]]
    id = 3
    name = "node-c"
    peer = "10.0.0.3:7430"
  node-b.toml: |
    # uuidgen, once for the cluster, and never changed.
    cluster = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21"
    node = 2
    # Made once with `ballastd format` (deploy/examples/format-pool.yaml). By id: /dev/sdX may be another disk tomorrow.
    pool = "/dev/disk/by-id/nvme-example_0002"

    [listen]
    nbd = ["10.0.0.2:10809"]
    nvme = "10.0.0.2:4420"
    grpc = "10.0.0.2:7431"
    metrics = "10.0.0.2:7432"

    [log]
    format = "json"

    # The names are those of the nodes in Kubernetes: ballast-csi finds by them which host has replicas.
    [[nodes]]
    id = 1
    name = "node-a"
    peer = "10.0.0.1:7430"
    [[nodes]]
    id = 2
    name = "node-b"
    peer = "10.0.0.2:7430"
    [[nodes]]
    id = 3
    name = "node-c"
    peer = "10.0.0.3:7430"
  node-c.toml: |
    # uuidgen, once for the cluster, and never changed.
    cluster = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21"
    node = 3
    # Made once with `ballastd format` (deploy/examples/format-pool.yaml). By id: /dev/sdX may be another disk tomorrow.
    pool = "/dev/disk/by-id/nvme-example_0003"

    [listen]
    nbd = ["10.0.0.3:10809"]
    nvme = "10.0.0.3:4420"
    grpc = "10.0.0.3:7431"
    metrics = "10.0.0.3:7432"

    [log]
    format = "json"

    # The names are those of the nodes in Kubernetes: ballast-csi finds by them which host has replicas.
    [[nodes]]
    id = 1
    name = "node-a"
    peer = "10.0.0.1:7430"
    [[nodes]]
    id = 2
    name = "node-b"
    peer = "10.0.0.2:7430"
    [[nodes]]
    id = 3
    name = "node-c"
    peer = "10.0.0.3:7430"
