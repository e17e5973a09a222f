# kubectl apply -k deploy/file-pools
# Pools are files in a folder of each node instead of disks. The file system makes that slower, but
# ballastd needs no privileged container.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
patches:
  - path: ballastd.yaml
