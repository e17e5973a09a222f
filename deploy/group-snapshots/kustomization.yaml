# kubectl apply -k deploy/group-snapshots        (docs/guide/kubernetes-backups.md)
# In place of deploy/snapshots: that, and VolumeGroupSnapshots. The cluster needs their API first:
# the sidecar looks for it only at its start.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../snapshots
  - rbac.yaml
  - groupsnapshotclass.yaml
patches:
  - path: csi-snapshotter.yaml
