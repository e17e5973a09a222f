# The tests' only patch of the manifests and the chart: this machine's kernel may have no NBD client.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ballast-csi-node
  namespace: ballast-system
spec:
  # Devices over FUSE end with the pod that made them, so an update must leave it running.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  template:
    spec:
      # There may be no module to load.
      initContainers:
        - {name: load-nbd, command: [sh, -c, "modprobe --version && chroot /host true"]}
      containers:
        - name: ballast-csi
          # Without this right no mounted ext4 grows: a growth that fails, on every machine.
          command: [setpriv, --bounding-set=-sys_resource, ballast-csi]
          args:
            - --mode=node
            - --endpoint=unix:///csi/csi.sock
            - --ballast=$(BALLAST_ENDPOINTS)
            - --node-id=$(NODE_NAME)
            # The nodes are one kernel, which knows a loop device by the path of its file: no two may have the same.
            - --state-dir=/var/lib/ballast-csi/$(NODE_NAME)
            - --nbd=fuse
            - --nbd-socket=/run/ballast/nbd.sock
            - --max-volumes=100
