# Edit the ids, names, addresses and pools. docs/reference/configuration.md explains every key.
# There is one file per storage node, named after the node in Kubernetes. `cluster` and [[nodes]]
# must be the same in all of them. Changes need a restart of the pod.
# The addresses here are the nodes' InternalIP, which the kubelet probes. If storage has a network
# of its own, let `metrics` listen on 0.0.0.0.
# These nodes have no TLS: whoever reaches a port can read and delete every volume. No pool is
# formatted until you accept that, by uncommenting `insecure` in each file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ballast
  namespace: ballast-system
data:
  # listen.grpc of all storage nodes. ballast-csi tries them in turn.
  endpoints: http://10.0.0.1:7431,http://10.0.0.2:7431,http://10.0.0.3:7431
  node-a.toml: |
    # Generate this once with uuidgen, and never change it.
    cluster = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21"
    node = 1
    # Format it once (deploy/examples/format-pool.yaml). Name it by id: /dev/sdX can change.
    pool = "/dev/disk/by-id/nvme-example_0001"
    # insecure = true

    [listen]
    nbd = ["10.0.0.1:10809"]
    nvme = "10.0.0.1:4420"
    grpc = "10.0.0.1:7431"
    metrics = "10.0.0.1:7432"

    [log]
    format = "json"

    # Use the nodes' names in Kubernetes: ballast-csi matches hosts to replicas by them.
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
    # Generate this once with uuidgen, and never change it.
    cluster = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21"
    node = 2
    # Format it once (deploy/examples/format-pool.yaml). Name it by id: /dev/sdX can change.
    pool = "/dev/disk/by-id/nvme-example_0002"
    # insecure = true

    [listen]
    nbd = ["10.0.0.2:10809"]
    nvme = "10.0.0.2:4420"
    grpc = "10.0.0.2:7431"
    metrics = "10.0.0.2:7432"

    [log]
    format = "json"

    # Use the nodes' names in Kubernetes: ballast-csi matches hosts to replicas by them.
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
    # Generate this once with uuidgen, and never change it.
    cluster = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21"
    node = 3
    # Format it once (deploy/examples/format-pool.yaml). Name it by id: /dev/sdX can change.
    pool = "/dev/disk/by-id/nvme-example_0003"
    # insecure = true

    [listen]
    nbd = ["10.0.0.3:10809"]
    nvme = "10.0.0.3:4420"
    grpc = "10.0.0.3:7431"
    metrics = "10.0.0.3:7432"

    [log]
    format = "json"

    # Use the nodes' names in Kubernetes: ballast-csi matches hosts to replicas by them.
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
