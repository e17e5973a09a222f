# Made by scripts/chart.sh. Edit deploy/kubernetes/storageclasses.yaml instead.
# docs/reference/csi.md lists the parameters. The driver rejects unknown ones.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: ballast
provisioner: csi.ballast.storage
# Create the volume once the pod is scheduled, so that the driver knows the pod's node and the
# scheduler checks the capacity.
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Delete
parameters:
  replicas: "3"
  # The first replica beside the pod: reads are local then, and a write makes one trip over the
  # network.
  placement: local
  csi.storage.k8s.io/fstype: ext4
---
# The same, but the volume and its data stay when the claim is deleted; delete both by hand then.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: ballast-retain
provisioner: csi.ballast.storage
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
reclaimPolicy: Retain
parameters:
  replicas: "3"
  placement: local
  csi.storage.k8s.io/fstype: ext4
