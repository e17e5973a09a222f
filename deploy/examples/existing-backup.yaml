# Gives a backup that exists the name by which restore.yaml knows it, in any cluster that has its
# repository. Set the handle and the namespace.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata:
  name: postgresql-backup
spec:
  driver: csi.ballast.storage
  deletionPolicy: Retain
  source: {snapshotHandle: "HANDLE"}
  sourceVolumeMode: Filesystem
  volumeSnapshotRef: {name: postgresql, namespace: default}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: postgresql
spec:
  source: {volumeSnapshotContentName: postgresql-backup}
