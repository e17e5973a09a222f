{{- /* Not empty if the operator finds the nodes, and empty if `nodes` lists them. */ -}}
{{- define "ballast.hasOperator" -}}
{{ if or .Values.disks .Values.directory }}true{{ end }}
{{- end -}}

{{- /* What the configurations of all nodes share. The operator adds the rest. */ -}}
{{- define "ballast.shared" -}}
{{ trim .Values.settings.keys }}
{{- range .Values.disks }}
[[disks]]
match = {{ toJson . }}
format = true
{{- end }}
{{- with .Values.directory }}
[[disks]]
directory = {{ clean . | toJson }}
size = {{ toJson $.Values.size }}
format = true
{{- end }}
{{- with .Values.metrics }}
[listen]
metrics = "{{ include "ballast.host" (dict "address" .) }}:7432"
{{- end }}
{{- include "ballast.vaultTable" .Values }}
[log]
format = "json"
{{- with .Values.logLevel }}
level = {{ toJson . }}
{{- end }}
{{ trim .Values.settings.tables }}
{{- end -}}

{{- /* The nodes' files are the same at `storage` and `optional`. */ -}}
{{- define "ballast.revision" -}}
{{ print .Values.cluster (include "ballast.tls" . | replace "storage" "optional") (include "ballast.shared" .) | sha256sum }}
{{- end -}}

{{- /* The ConfigMap's data: crates/operator/src/settings.rs reads it. */ -}}
{{- define "ballast.operatorSettings" -}}
{{- $guard := .Files.Get "files/guard.yaml" | fromYaml -}}
{{- include "ballast.images" (dict "object" $guard "root" .) -}}
{{- include "ballast.userIds" (dict "object" $guard "root" .) -}}
{{- if include "ballast.isOpenShift" . }}{{ $_ := set $guard.spec.template.spec "serviceAccountName" "ballast-guard" }}{{ end -}}
{{- $storage := dig "pods" "storage" dict .Values.AsMap -}}
{{- range $key, $value := pick $storage "priorityClassName" }}{{ $_ := set $guard.spec.template.spec $key $value }}{{ end -}}
{{- $_ := set $guard.metadata "namespace" .Release.Namespace -}}
{{- $_ := set $guard.metadata "annotations" (dict "ballast.storage/revision" (toJson $guard | sha256sum)) -}}
endpoints: file:/etc/ballast/endpoints
cluster: {{ toJson .Values.cluster }}
tls: {{ include "ballast.tls" . | toJson }}
worker: {{ empty .Values.backupSecret | not | toString | toJson }}
revision: {{ include "ballast.revision" . | toJson }}
guard: {{ toJson $guard | toJson }}
shared: |
  {{- include "ballast.shared" . | trim | nindent 2 }}
{{- end -}}

{{- /* Gives the operator's files to each pod that asks the cluster. */ -}}
{{- define "ballast.operatorFiles" -}}
{{- $pod := dig "spec" "template" "spec" dict .object -}}
{{- $volume := dict "name" "config" "configMap" (dict "name" "ballast-cluster") -}}
{{- $mount := dict "name" "config" "mountPath" "/etc/ballast" "readOnly" true -}}
{{- if and (eq .object.kind "DaemonSet") (eq .object.metadata.name "ballastd") -}}
{{- range $pod.volumes }}{{ if eq .name "config" }}{{ $_ := set . "configMap" $volume.configMap }}{{ end }}{{ end -}}
{{- include "ballast.operatedStorage" (dict "object" .object "root" .root "mount" $mount) -}}
{{- else if contains "BALLAST_ENDPOINT" (toJson $pod) -}}
{{- /* A release whose operator never ran can be uninstalled too. */ -}}
{{- if eq .object.kind "Job" }}{{ $_ := set $volume.configMap "optional" true }}{{ end -}}
{{- $container := first $pod.containers -}}
{{- $_ := set $pod "volumes" (append ($pod.volumes | default list) $volume) -}}
{{- $_ := set $container "volumeMounts" (append ($container.volumeMounts | default list) $mount) -}}
{{- end -}}
{{- end -}}

{{- /* A storage pod waits for its file. */ -}}
{{- define "ballast.operatedStorage" -}}
{{- $pod := .object.spec.template.spec -}}
{{- $container := first $pod.containers -}}
{{- $_ := unset .object.spec "minReadySeconds" -}}
{{- /* It would also hold a node whose replicas have all moved away. */ -}}
{{- $_ := unset .object.spec.template.metadata.annotations "karpenter.sh/do-not-disrupt" -}}
{{- $script := printf `trap 'exit 1' TERM
echo "Waiting for this node's file. If it does not come in two minutes, see the log of ballast-operator."
until grep -qx %s /etc/ballast/revision && test -e "/etc/ballast/$NODE_NAME.toml"; do sleep 1; done` (include "ballast.revision" .root) -}}
{{- $wait := dict "name" "await-configuration" "command" (list "sh" "-c" $script) "volumeMounts" (list .mount) -}}
{{- $_ := set $wait "env" (list (dict "name" "NODE_NAME" "valueFrom" (dict "fieldRef" (dict "fieldPath" "spec.nodeName")))) -}}
{{- $_ := merge $wait (pick (first $pod.initContainers) "image" "imagePullPolicy" "resources" "securityContext") -}}
{{- $_ := set $pod "initContainers" (append $pod.initContainers $wait) -}}
{{- /* docs/guide/sizing.md */ -}}
{{- if and (gt (len (.root.Values.disks | default list)) 1) (not .root.Values.resources) -}}
{{- $memory := printf "%dMi" (add 3072 (mul 768 (sub (len .root.Values.disks) 1))) -}}
{{- range $container.resources }}{{ $_ := set . "memory" $memory }}{{ end -}}
{{- end -}}
{{- end -}}
