# What differs from ../kubernetes/ballastd.yaml. The pools in config.yaml are then files below
# /var/lib/ballast.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ballastd
  namespace: ballast-system
spec:
  template:
    spec:
      securityContext:
        # Unchanged: SELinux would refuse a confined ballastd its pools and io_uring.
        seLinuxOptions: {type: spc_t}
      containers:
        - name: ballastd
          securityContext:
            # No disk is opened here.
            privileged: false
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
              # For PR_SET_IO_FLUSHER, and to lift the limit on locked memory
              # (docs/guide/sizing.md). Without it, ballastd logs a warning.
              add: [SYS_RESOURCE]
            # ballastd does its I/O by io_uring. The default profile of containerd 2.0 and later
            # refuses io_uring_setup, io_uring_enter and io_uring_register. Narrower than Unconfined
            # is a Localhost profile: a copy of the default one with these three added, on each
            # node.
            seccompProfile: {type: Unconfined}
          volumeMounts:
            - {name: pools, mountPath: /var/lib/ballast}
            # Pool files need no access to /dev.
            - {mountPath: /dev, $patch: delete}
      volumes:
        # The pools. Put a disk's file system there, not the node's own: a full one would stop both.
        - name: pools
          hostPath: {path: /var/lib/ballast, type: DirectoryOrCreate}
        # As above.
        - {name: dev, $patch: delete}
