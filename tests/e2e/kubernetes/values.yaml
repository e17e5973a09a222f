# The cluster of deploy/kubernetes/config.yaml, for Helm.
cluster: 0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21
nodes:
  - {id: 1, name: node-a, address: 10.0.0.1, pool: /dev/disk/by-id/nvme-example_0001}
  - {id: 2, name: node-b, address: 10.0.0.2, pool: /dev/disk/by-id/nvme-example_0002}
  - {id: 3, name: node-c, address: 10.0.0.3, pool: /dev/disk/by-id/nvme-example_0003}
