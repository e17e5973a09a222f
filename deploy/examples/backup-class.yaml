# VolumeSnapshots of this class are backups. Needs snapshots and a worker
# (docs/guide/kubernetes-backups.md).
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: ballast-offsite
driver: csi.ballast.storage
# With Delete, whoever deletes a namespace would delete its backups, too.
deletionPolicy: Retain
parameters:
  # Its name in backup.toml.
  repository: offsite
