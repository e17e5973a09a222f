{{- if .Values.priorityQuota -}}
apiVersion: v1
kind: ResourceQuota
metadata:
  name: ballast-critical-pods
  namespace: {{ .Release.Namespace }}
spec:
  # It only has to exist, so the number is beyond any cluster.
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- end }}
