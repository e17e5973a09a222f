# For the expansion tests: the harness takes CAP_SYS_RESOURCE from the driver, so no mounted ext4 grows there.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: ballast-xfs}
provisioner: csi.ballast.storage
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters: {replicas: "3", placement: local, csi.storage.k8s.io/fstype: xfs}
---
# For tests that start no pod for their claims.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: ballast-immediate
provisioner: csi.ballast.storage
volumeBindingMode: Immediate
