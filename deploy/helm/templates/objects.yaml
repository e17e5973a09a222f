{{- /* The objects of the manifests, which describe them for both ways to install. */ -}}
{{- $files := list }}
{{- range list "rbac" "ballastd" "csidriver" "csi-controller" "csi-node" "storageclasses" }}
{{- $files = append $files (printf "kubernetes/%s.yaml" .) }}
{{- end }}
{{- if .Values.snapshots }}
{{- $files = concat $files (list "snapshots/rbac.yaml" "snapshots/csi-snapshotter.yaml" "snapshots/snapshotclass.yaml") }}
{{- end }}
{{- range $file := $files }}
{{- range $text := regexSplit "(?m)^---\\n" ($.Files.Get (print "copies/" $file)) -1 }}
{{- $object := replace "/var/lib/kubelet" ($.Values.kubeletDir | default "/var/lib/kubelet" | clean) $text | fromYaml }}
{{- include "ballast.adapt" (dict "object" $object "root" $) }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
