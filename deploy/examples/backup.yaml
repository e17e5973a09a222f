# A backup of the database in postgresql.yaml, taken while it runs. Needs backup-class.yaml.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: postgresql
spec:
  volumeSnapshotClassName: ballast-offsite
  source: {persistentVolumeClaimName: data-postgresql-0}
