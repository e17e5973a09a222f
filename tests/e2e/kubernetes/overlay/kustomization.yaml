# Ballast as it is installed, but for the driver's way to a device: the machine of the tests may have no NBD client in its kernel.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../../../deploy/kubernetes
patches:
  - path: csi-node.yaml
