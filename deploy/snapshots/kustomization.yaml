# kubectl apply -k deploy/snapshots        (docs/guide/listed-nodes.md)
# Adds VolumeSnapshots to an installation. The cluster needs the snapshot API first: its
# distribution's, or deploy/snapshot-controller. Nothing here changes an object of
# deploy/kubernetes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - rbac.yaml
  - csi-snapshotter.yaml
  - snapshotclass.yaml
# The same image as in deploy/kubernetes/kustomization.yaml.
images:
  - name: ballast
    newName: registry.example/ballast
    newTag: 0.3.0
