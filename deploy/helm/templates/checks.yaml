{{- /* Refuses values that would otherwise fail only at a pod's next start. Makes no object. */ -}}
{{- $ways := list }}
{{- range list "disks" "directory" "nodes" }}{{ if get $.Values . }}{{ $ways = append $ways . }}{{ end }}{{ end }}
{{- if not $ways }}
{{- fail "say where the data goes: --set 'disks={/dev/disk/by-id/nvme-*}' formats the empty disk of such a name on each node, and --set directory=/var/lib/ballast,size=100GiB makes a file" }}
{{- else if gt (len $ways) 1 }}
{{- fail (printf "%s: give only one of them" (join " and " $ways)) }}
{{- end }}
{{- if ne (empty .Values.directory) (empty .Values.size) }}
{{- fail "directory and size go together: the size is that of the pool's file, such as 100GiB" }}
{{- end }}
{{- if and .Values.nodes (not .Values.cluster) }}
{{- fail "cluster: a list of nodes needs the cluster's id. Make one with uuidgen" }}
{{- end }}
{{- range $key := list "id" "name" "address" }}
{{- $seen := list }}
{{- range $.Values.nodes }}
{{- $value := get . $key | toString }}
{{- if has $value $seen }}{{ fail (printf "nodes: two have the %s %s: give each its own" $key $value) }}{{ end }}
{{- $seen = append $seen $value }}
{{- end }}
{{- end }}
{{- $remedy := "Restore the value. If no pool is formatted with it, delete the ConfigMap ballast instead" }}
{{- with $record := (lookup "v1" "ConfigMap" .Release.Namespace "ballast-cluster").data }}
{{- if and $.Values.cluster (eq (toString $record.stage) "running") (ne $record.cluster (lower $.Values.cluster)) }}
{{- fail (printf "cluster: the installed cluster is %s, and its id never changes. Correct the value, or leave it out. Only if all its pools are gone, delete the ConfigMap ballast-cluster" $record.cluster) }}
{{- end }}
{{- $shared := dig "data" "shared" "" (lookup "v1" "ConfigMap" $.Release.Namespace "ballast") }}
{{- $line := "(?m)^directory = .*$" }}
{{- if and $shared (eq (toString $record.stage) "running") (ne (regexFind $line $shared) (regexFind $line (include "ballast.shared" $))) }}
{{- fail "directory: the nodes would not find their pools, so it can't be added, changed or taken out. Restore the value" }}
{{- end }}
{{- end }}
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
