# Formats one storage node's pool (docs/guide/pools.md). Set the node's name in both places, apply
# this file, read the pool's id in the pod's log, and delete the pod. Formatting fails if the disk
# is not empty or already holds a pool.
# For a pool file, add --create=100GiB to args, and replace the volume `dev` with `pools` from
# deploy/file-pools.
apiVersion: v1
kind: Pod
metadata:
  name: ballast-format-node-a
  namespace: ballast-system
spec:
  nodeName: node-a
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext:
    # SELinux lets no confined container write the host's files. Hosts without SELinux ignore this.
    seLinuxOptions: {type: spc_t}
  containers:
    - name: format
      # kustomize does not process this file, so give the image's full name.
      image: registry.example/ballast:0.3.0
      command: [ballastd]
      args: [format, --config=/etc/ballast/node-a.toml]
      securityContext:
        # The device cgroup of an unprivileged container denies access to the disk.
        privileged: true
        readOnlyRootFilesystem: true
      volumeMounts:
        - {name: config, mountPath: /etc/ballast, readOnly: true}
        - {name: dev, mountPath: /dev}
  volumes:
    - name: config
      configMap: {name: ballast}
    # The disk, by its name in /dev/disk/by-id.
    - name: dev
      hostPath: {path: /dev, type: Directory}
