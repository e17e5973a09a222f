# kubectl apply -k deploy/kubernetes        (docs/guide/listed-nodes.md; change config.yaml first)
# Each file is plain YAML and can be applied by itself, in this order.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - namespace.yaml
  - config.yaml
  - rbac.yaml
  - ballastd.yaml
  - csidriver.yaml
  - csi-controller.yaml
  - csi-node.yaml
  - storageclasses.yaml
# One image has all programs; deploy/Containerfile makes it. Name yours here.
images:
  - name: ballast
    newName: registry.example/ballast
    newTag: 0.3.0
