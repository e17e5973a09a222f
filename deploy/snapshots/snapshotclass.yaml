# Without parameters, snapshots stay in the cluster. deploy/examples/backup-class.yaml makes backups.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: ballast
  # Each driver has a default of its own, so this one applies to Ballast's claims only.
  annotations: {snapshot.storage.kubernetes.io/is-default-class: "true"}
driver: csi.ballast.storage
deletionPolicy: Delete
