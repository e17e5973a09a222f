{{- /* After `--reuse-values`, these values have no defaults. */ -}}
{{- $given := .Values.grafana | default dict }}
{{- if $given.dashboards }}
{{- range $name := list "cluster" "volume" }}
{{- $dashboard := $.Files.Get (printf "copies/grafana/ballast-%s.json" $name) }}
{{- with $.Values.docsUrl }}{{ $dashboard = replace "${docs:raw}" (trimSuffix "/" .) $dashboard }}{{ end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: ballast-dashboard-{{ $name }}
  namespace: {{ $given.namespace | default $.Release.Namespace | quote }}
  labels: {{ $given.labels | default (dict "grafana_dashboard" "1") | toJson }}
  {{- with $given.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
data:
  ballast-{{ $name }}.json: |
    {{- trim $dashboard | nindent 4 }}
{{- end }}
{{- end }}
