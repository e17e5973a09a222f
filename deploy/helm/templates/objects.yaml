{{- /* The objects of the manifests, which describe them for both ways to install. */ -}}
{{- $files := list }}
{{- range list "rbac" "ballastd" "csidriver" "csi-controller" "csi-node" "storageclasses" }}
{{- $files = append $files (printf "copies/kubernetes/%s.yaml" .) }}
{{- end }}
{{- if include "ballast.hasOperator" . }}
{{- $files = append $files "files/operator.yaml" }}
{{- end }}
{{- if include "ballast.isOpenShift" . }}
{{- $files = append $files "files/openshift.yaml" }}
{{- if include "ballast.hasOperator" . }}
{{- $files = append $files "files/openshift-guard.yaml" }}
{{- end }}
{{- end }}
{{- if ne (include "ballast.tls" .) "off" }}
{{- $files = append $files "files/tls.yaml" }}
{{- end }}
{{- if .Values.snapshots }}
{{- $files = concat $files (list "copies/snapshots/rbac.yaml" "copies/snapshots/csi-snapshotter.yaml" "copies/snapshots/snapshotclass.yaml") }}
{{- end }}
{{- if .Values.groupSnapshots }}
{{- $files = concat $files (list "copies/group-snapshots/rbac.yaml" "copies/group-snapshots/groupsnapshotclass.yaml") }}
{{- end }}
{{- if .Values.backupSecret }}
{{- $files = append $files "copies/backups/worker.yaml" }}
{{- end }}
{{- if eq (toString .Values.snapshots) "with-api" }}
{{- $files = concat $files (list "copies/snapshot-controller/crds.yaml" "copies/snapshot-controller/controller.yaml") }}
{{- end }}
{{- range $file := $files }}
{{- range $text := regexSplit "(?m)^---\\n" ($.Files.Get $file) -1 }}
{{- $object := replace "/var/lib/kubelet" ($.Values.kubeletDir | default "/var/lib/kubelet" | clean) $text | fromYaml }}
{{- include "ballast.adapt" (dict "object" $object "root" $) }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
