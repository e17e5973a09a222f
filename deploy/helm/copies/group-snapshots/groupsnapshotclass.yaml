# Made by scripts/chart.sh. Edit deploy/group-snapshots/groupsnapshotclass.yaml instead.
# Group snapshots have no parameters, and the driver rejects any.
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: ballast
  # Each driver has a default of its own, so this one applies to Ballast's claims only.
  annotations: {groupsnapshot.storage.kubernetes.io/is-default-class: "true"}
driver: csi.ballast.storage
deletionPolicy: Delete
