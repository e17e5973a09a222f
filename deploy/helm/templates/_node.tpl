{{- /* An address as it stands before a port. */ -}}
{{- define "ballast.host" -}}
{{ contains ":" .address | ternary (printf "[%s]" .address) .address }}
{{- end -}}

{{- /* The configuration of one node: docs/reference/configuration.md. Texts are quoted as JSON does it, which TOML reads alike. */ -}}
{{- define "ballast.node" -}}
{{- $listen := .node.listen | default .node.address -}}
{{- $host := include "ballast.host" (dict "address" $listen) -}}
cluster = {{ toJson .values.cluster }}
node = {{ int .node.id }}
{{- if .node.pools }}
pools = {{ toJson .node.pools }}
{{- else }}
pool = {{ toJson .node.pool }}
{{- end }}
{{- /* Only for a `tls: off` that the user has written, and not for the default. */}}
{{- if and (has (toString .values.tls) (list "off" "false")) (not (regexMatch "(?m)^\\s*insecure\\s*=" .values.settings.keys)) }}
insecure = true
{{- end }}
{{- with trim .values.settings.keys }}
{{ . }}
{{- end }}

[listen]
{{- if .node.listen }}
peer = "{{ $host }}:7430"
{{- end }}
nbd = ["{{ $host }}:10809"]
{{- if .values.nvme }}
nvme = "{{ $host }}:4420"
{{- end }}
grpc = "{{ $host }}:7431"
metrics = "{{ include "ballast.host" (dict "address" (.values.metrics | default $listen)) }}:7432"
{{- with include "ballast.vaultTable" .values }}
{{ . }}
{{- end }}

[log]
format = "json"
{{- with .values.logLevel }}
level = {{ toJson . }}
{{- end }}

{{ range .values.nodes -}}
[[nodes]]
id = {{ int .id }}
name = {{ toJson .name }}
peer = "{{ include "ballast.host" . }}:7430"
{{ end }}
{{- with trim .values.settings.tables }}
{{ . }}
{{ end }}
{{- end -}}
