# kubectl apply -k deploy/backups        (docs/guide/kubernetes-backups.md; make the Secret first)
# Adds a worker for backups to an installation. Nothing here changes an object of deploy/kubernetes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - worker.yaml
# The same image as in deploy/kubernetes/kustomization.yaml.
images:
  - name: ballast
    newName: registry.example/ballast
    newTag: 0.3.0
