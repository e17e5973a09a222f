{{- $given := .Values.prometheus | default dict }}
{{- if $given.podMonitor }}
{{- $ports := dict "ballastd" (list "metrics") "ballast-csi-controller" (list "csi-provisioner" "csi-attacher" "csi-resizer") }}
{{- if .Values.snapshots }}{{ $_ := set $ports "ballast-csi-snapshotter" (list "csi-snapshotter") }}{{ end }}
{{- range $name, $names := $ports }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  namespace: {{ $.Release.Namespace }}
  labels: {{ $given.labels | default dict | toJson }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  podMetricsEndpoints:
    {{- range $names }}
    - port: {{ . }}
    {{- end }}
{{- end }}
{{- end }}
{{- if $given.rules }}
{{- $rules := .Files.Get "copies/prometheus/ballast-alerts.yaml" | fromYaml }}
{{- with $docs := .Values.docsUrl }}
{{- range $rules.groups }}{{ range .rules }}{{ with .annotations }}
{{- $_ := set . "runbook_url" (print (trimSuffix "/" $docs) (trimPrefix "docs" .runbook)) }}
{{- if .remedy_url }}{{ $_ := set . "remedy_url" (print (trimSuffix "/" $docs) "/guide/trouble.md#{{ $labels.reason }}") }}{{ end }}
{{- end }}{{ end }}{{ end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: ballast
  namespace: {{ $.Release.Namespace }}
  labels: {{ $given.labels | default dict | toJson }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
