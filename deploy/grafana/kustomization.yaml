# kubectl apply -k deploy/grafana        (docs/guide/monitoring.md)
# The dashboards, as ConfigMaps for Grafana's sidecar. It must watch this namespace.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: ballast-system
generatorOptions:
  # With a hash in the name, an update would leave the old dashboard beside the new one.
  disableNameSuffixHash: true
  labels: {grafana_dashboard: "1"}
configMapGenerator:
  - {name: ballast-dashboard-cluster, files: [ballast-cluster.json]}
  - {name: ballast-dashboard-volume, files: [ballast-volume.json]}
