# Makes the pool of one storage node, once: change the node's name in both places, apply, look at the log (it prints the
# pool's id), delete. It refuses whatever is not empty, and whatever ever was a pool: docs/guide/pools.md.
# With pools that are files add --create=100GiB to args, and the volume `pools` of deploy/file-pools in place of `dev`.
apiVersion: v1
kind: Pod
metadata:
  name: ballast-format-node-a
  namespace: ballast-system
spec:
  nodeName: node-a
  restartPolicy: Never
  automountServiceAccountToken: false
  containers:
    - name: format
      # Not through kustomize: the image by its whole name.
      image: registry.example/ballast:0.1.0
      command: [ballastd]
      args: [format, --config=/etc/ballast/node-a.toml]
      securityContext:
        # For the disk: an unprivileged container's device cgroup refuses it.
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
