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
{{- if and .Values.groupSnapshots (not .Values.snapshots) }}
{{- fail "groupSnapshots: set snapshots too, to true or with-api" }}
{{- end }}
{{- $lacksGroups := and (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") (not (.Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1")) }}
{{- if and .Values.groupSnapshots $lacksGroups (ne (toString .Values.snapshots) "with-api") }}
{{- fail "groupSnapshots: the cluster lacks the API groupsnapshot.storage.k8s.io/v1. Install it first (docs/guide/kubernetes-backups.md)" }}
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
{{- fail (printf "cluster: the installed cluster is %s, and its id never changes. Correct the value, or leave it out. Only if all its pools are gone, delete the ConfigMaps ballast-cluster and ballast-trust" $record.cluster) }}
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
{{- $tls := include "ballast.tls" . }}
{{- if and .Values.nodes (ne $tls "off") }}
{{- fail "tls: the operator issues the certificates, and a list of nodes has none. Change to the operator first (docs/guide/listed-nodes.md)" }}
{{- end }}
{{- with regexFind "(?ms)^\\s*\\[tls\\].*?(^\\s*\\[|\\z)" .Values.settings.tables }}
{{- if or (eq $tls "off") (regexMatch "(?m)^\\s*(dir|require)\\s*=" .) }}
{{- fail "settings.tables: [tls] takes only plain_hosts and hosts, and only while the value `tls` is not off" }}
{{- end }}
{{- end }}
{{- if and .Values.cluster (not .Values.nodes) (empty (dig "tls" "" .Values.AsMap | toString)) }}
{{- fail "tls: with the value `cluster`, say what that cluster has. That is `required` if this chart made it by default, and `off` if it had a list of nodes" }}
{{- end }}
{{- with $installed := (lookup "v1" "ConfigMap" .Release.Namespace "ballast").data }}
{{- $runs := or (not $installed.shared) (eq (dig "data" "stage" "" (lookup "v1" "ConfigMap" $.Release.Namespace "ballast-cluster")) "running") }}
{{- $steps := dict "off" 0 "storage" 1 "optional" 2 "required" 3 }}
{{- $before := $installed.tls | default "off" }}
{{- $distance := sub (get $steps $tls) (get $steps $before) }}
{{- if and $runs (gt (mul $distance $distance) 1) }}
{{- fail (printf "tls: the cluster has `%s`, and `%s` would cut nodes and hosts off. Keep that value, or go one step at a time: off, storage, optional, required (docs/guide/security.md)" $before $tls) }}
{{- end }}
{{- end }}
