# A shell on a node whose ballastd is stopped. Use this pod to export volumes from the node's disk
# (docs/guide/last-copy.md) or to recover the cluster (docs/guide/recover.md). Set the node's name
# in both places, and point `rescue` at a directory with enough space for the volumes' data.
apiVersion: v1
kind: Pod
metadata:
  name: ballast-last-copy-node-c
  namespace: ballast-system
spec:
  nodeName: node-c
  restartPolicy: Never
  automountServiceAccountToken: false
  # As a container's first process, `sleep` ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  securityContext:
    # SELinux lets no confined container write the host's files. Hosts without SELinux ignore this.
    seLinuxOptions: {type: spc_t}
  containers:
    - name: shell
      # kustomize does not process this file, so give the image's full name.
      image: registry.example/ballast:0.3.0
      command: [sleep]
      args: [infinity]
      securityContext:
        # The device cgroup of an unprivileged container denies access to the disk.
        privileged: true
      volumeMounts:
        - {name: config, mountPath: /etc/ballast, readOnly: true}
        - {name: dev, mountPath: /dev}
        - {name: rescue, mountPath: /mnt/rescue}
  volumes:
    # For `ballastd recover`. With the operator, the nodes' configuration is in the first source.
    - name: config
      projected:
        sources: [{configMap: {name: ballast-cluster, optional: true}}, {configMap: {name: ballast}}]
    # The disk with the pool.
    - name: dev
      hostPath: {path: /dev, type: Directory}
    # The directory for the exported volumes.
    - name: rescue
      hostPath: {path: /var/lib/rescue, type: DirectoryOrCreate}
