{{- /* What deploy/kubernetes/config.yaml is without Helm, from the list of nodes. Without such a list, the operator's settings. */ -}}
{{- if gt (len (.Values.nodes | default list)) 100 }}
{{- fail (printf "nodes: a cluster has 1 to 100 storage nodes, not %d" (len .Values.nodes)) }}
{{- end }}
{{- $endpoints := list }}
{{- range .Values.nodes }}
{{- $endpoints = append $endpoints (printf "http://%s:7431" (include "ballast.host" .)) }}
{{- end -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: ballast
  namespace: {{ .Release.Namespace }}
data:
  {{- if include "ballast.hasOperator" . }}
  {{- include "ballast.operatorSettings" . | nindent 2 }}
  {{- else }}
  endpoints: {{ join "," $endpoints }}
  {{- range .Values.nodes }}
  {{ printf "%s.toml" .name | toJson }}: |
    {{- include "ballast.node" (dict "node" . "values" $.Values) | trim | nindent 4 }}
  {{- end }}
  {{- end }}
