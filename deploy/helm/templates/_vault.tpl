{{- /* The table [keys.vault], after a line break. Empty without `vault.address`, so that the nodes' files stay as they are. */ -}}
{{- define "ballast.vaultTable" -}}
{{- $vault := .vault | default dict -}}
{{- $ca := $vault.ca | default dict -}}
{{- if $vault.address }}
[keys.vault]
address = {{ toJson $vault.address }}
key = {{ toJson $vault.key }}
{{- with $vault.mount }}
mount = {{ toJson . }}
{{- end }}
role = {{ toJson $vault.role }}
{{- with $vault.authMount }}
auth_mount = {{ toJson . }}
{{- end }}
jwt_file = "/etc/ballast-vault/token"
{{- if or $ca.secret $ca.configMap }}
ca = "/etc/ballast-vault/ca.pem"
{{- end }}
{{- end -}}
{{- end -}}

{{- /* Gives ballastd the files that this table names. */ -}}
{{- define "ballast.vaultFiles" -}}
{{- $vault := .root.Values.vault | default dict -}}
{{- if $vault.address -}}
{{- /* The pod's account may request a node's certificate, so Vault gets a token that Kubernetes' API refuses. */ -}}
{{- $sources := list (dict "serviceAccountToken" (dict "path" "token" "audience" ($vault.audience | default "vault"))) -}}
{{- $ca := $vault.ca | default dict -}}
{{- $items := list (dict "key" ($ca.key | default "ca.crt") "path" "ca.pem") -}}
{{- range $kind, $name := pick $ca "secret" "configMap" -}}
{{- /* Optional, because a node without its keys still serves plain volumes, and votes. */ -}}
{{- if $name }}{{ $sources = append $sources (dict $kind (dict "name" $name "items" $items "optional" true)) }}{{ end -}}
{{- end -}}
{{- $pod := .object.spec.template.spec -}}
{{- $container := first $pod.containers -}}
{{- $_ := set $pod "volumes" (append $pod.volumes (dict "name" "vault" "projected" (dict "sources" $sources))) -}}
{{- $_ := set $container "volumeMounts" (append $container.volumeMounts (dict "name" "vault" "mountPath" "/etc/ballast-vault" "readOnly" true)) -}}
{{- end -}}
{{- end -}}
