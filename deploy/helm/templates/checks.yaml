{{- /* Refuses values that would otherwise fail only at a pod's next start. Makes no object. */ -}}
{{- range $key := list "id" "name" "address" }}
{{- $seen := list }}
{{- range $.Values.nodes }}
{{- $value := get . $key | toString }}
{{- if has $value $seen }}{{ fail (printf "nodes: two have the %s %s: give each its own" $key $value) }}{{ end }}
{{- $seen = append $seen $value }}
{{- end }}
{{- end }}
{{- $remedy := "Restore the value. If no pool is formatted with it, delete the ConfigMap ballast instead" }}
{{- range $file, $text := (lookup "v1" "ConfigMap" .Release.Namespace "ballast").data }}
{{- $cluster := regexFind "(?m)^cluster = \"[^\"]+" $text | trimPrefix "cluster = \"" }}
{{- if and $cluster (ne (lower $cluster) (lower $.Values.cluster)) }}
{{- fail (printf "cluster: the installed cluster is %s, and its id never changes. %s" $cluster $remedy) }}
{{- end }}
{{- $id := regexFind "(?m)^node = [0-9]+" $text | trimPrefix "node = " }}
{{- range $.Values.nodes }}
{{- if and $id (eq $file (print .name ".toml")) (ne (int $id) (int .id)) }}
{{- fail (printf "nodes: %s has the id %s, which never changes. %s" .name $id $remedy) }}
{{- end }}
{{- end }}
{{- end }}
