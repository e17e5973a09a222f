apiVersion: v1
kind: Namespace
metadata:
  name: ballast-system
  labels:
    # ballastd opens disks, the node plugin mounts file systems for the kubelet: both need a
    # privileged container (each says why), which the stricter levels refuse.
    pod-security.kubernetes.io/enforce: privileged
