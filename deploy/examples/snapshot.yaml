# A snapshot of the database in postgresql.yaml, taken while it runs. Needs deploy/snapshots.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: postgresql
spec:
  volumeSnapshotClassName: ballast
  source: {persistentVolumeClaimName: data-postgresql-0}
