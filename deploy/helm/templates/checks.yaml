{{- /* Refuses values that would otherwise fail only at a pod's next start. Makes no object. */ -}}
{{- $ways := list }}
{{- range list "disks" "directory" "nodes" }}{{ if get $.Values . }}{{ $ways = append $ways . }}{{ end }}{{ end }}
{{- if not $ways }}
{{- fail "no storage is configured, so say where the data goes. Use --set 'disks={/dev/disk/by-id/nvme-*}' to format the empty disk that matches this pattern on each node, or --set directory=/var/lib/ballast,size=100GiB to create a pool file on each node" }}
{{- else if gt (len $ways) 1 }}
{{- fail (printf "%s: give only one of these values" (join " and " $ways)) }}
{{- end }}
{{- if ne (empty .Values.directory) (empty .Values.size) }}
{{- fail "directory and size go together: set both or neither. The size is the size of the pool file on each node, such as 100GiB" }}
{{- end }}
{{- if and .Values.nodes (not .Values.cluster) }}
{{- fail "cluster: a static node list needs the cluster's id. Generate one with uuidgen" }}
{{- end }}
{{- if and .Values.groupSnapshots (not .Values.snapshots) }}
{{- fail "groupSnapshots: group snapshots need snapshot support, so set snapshots too (to true or with-api)" }}
{{- end }}
{{- $lacksGroups := and (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1") (not (.Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1")) }}
{{- if and .Values.groupSnapshots $lacksGroups (ne (toString .Values.snapshots) "with-api") }}
{{- fail "groupSnapshots: the cluster lacks the API groupsnapshot.storage.k8s.io/v1. Install this API first (docs/guide/kubernetes-backups.md)" }}
{{- end }}
{{- with $vault := .Values.vault }}
{{- $ca := $vault.ca | default dict }}
{{- if and (or .address .key .role .mount .authMount .audience $ca.secret $ca.configMap) (not (and .address .key .role)) }}
{{- fail "vault: address, key and role go together, so set all three (docs/reference/chart.md#vault)" }}
{{- end }}
{{- if and $ca.secret $ca.configMap }}
{{- fail "vault.ca: give either secret or configMap" }}
{{- end }}
{{- if and .address (regexMatch "(?m)^\\s*\\[keys\\.vault\\]" $.Values.settings.tables) }}
{{- fail "settings.tables: the value `vault` generates [keys.vault], so remove this table" }}
{{- end }}
{{- end }}
{{- range $key := list "id" "name" "address" }}
{{- $seen := list }}
{{- range $.Values.nodes }}
{{- $value := get . $key | toString }}
{{- if has $value $seen }}{{ fail (printf "nodes: two have the %s %s. Give each node a unique value" $key $value) }}{{ end }}
{{- $seen = append $seen $value }}
{{- end }}
{{- end }}
{{- $remedy := "Restore the previous value. If no pool has been formatted with that value, you can delete the ConfigMap ballast instead" }}
{{- with $record := (lookup "v1" "ConfigMap" .Release.Namespace "ballast-cluster").data }}
{{- if and $.Values.cluster (eq (toString $record.stage) "running") (ne $record.cluster (lower $.Values.cluster)) }}
{{- fail (printf "cluster: the installed cluster is %s, and its id never changes. Correct the value, or omit it. If all pools of the installed cluster are gone, and only then, delete the ConfigMaps ballast-cluster and ballast-trust" $record.cluster) }}
{{- end }}
{{- $shared := dig "data" "shared" "" (lookup "v1" "ConfigMap" $.Release.Namespace "ballast") }}
{{- $line := "(?m)^directory = .*$" }}
{{- if and $shared (eq (toString $record.stage) "running") (ne (regexFind $line $shared) (regexFind $line (include "ballast.shared" $))) }}
{{- fail "directory: cannot add, change or remove this value on a running cluster, because the nodes would not find their pools. Restore the previous value" }}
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
{{- fail "tls: TLS needs an operator to issue the certificates, and an installation with a list of nodes has none. Set tls to off, or switch to the operator first (docs/guide/listed-nodes.md)" }}
{{- end }}
{{- with regexFind "(?ms)^\\s*\\[tls\\].*?(^\\s*\\[|\\z)" .Values.settings.tables }}
{{- if or (eq $tls "off") (regexMatch "(?m)^\\s*(dir|require)\\s*=" .) }}
{{- fail "settings.tables: [tls] takes only the keys plain_hosts and hosts, and is not allowed while the value `tls` is off" }}
{{- end }}
{{- end }}
{{- if and .Values.cluster (not .Values.nodes) (empty (dig "tls" "" .Values.AsMap | toString)) }}
{{- fail "tls: when `cluster` names an existing cluster, set `tls` to what that cluster has. Use `required` if this chart created the cluster with the default, or `off` if the cluster had a static node list" }}
{{- end }}
{{- with $installed := (lookup "v1" "ConfigMap" .Release.Namespace "ballast").data }}
{{- $runs := or (not $installed.shared) (eq (dig "data" "stage" "" (lookup "v1" "ConfigMap" $.Release.Namespace "ballast-cluster")) "running") }}
{{- $steps := dict "off" 0 "storage" 1 "optional" 2 "required" 3 }}
{{- $before := $installed.tls | default "off" }}
{{- $distance := sub (get $steps $tls) (get $steps $before) }}
{{- if and $runs (gt (mul $distance $distance) 1) }}
{{- fail (printf "tls: cannot change directly from `%s` to `%s`, because nodes and hosts would lose their connections. Keep the current value, or change it one step at a time: off, storage, optional, required (docs/guide/security.md)" $before $tls) }}
{{- end }}
{{- end }}
