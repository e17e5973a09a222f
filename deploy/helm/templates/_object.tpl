{{- /* Puts the values into an object of the manifests. */ -}}
{{- define "ballast.adapt" -}}
{{- $object := .object -}}
{{- $values := .root.Values -}}
{{- $namespace := .root.Release.Namespace -}}
{{- if $object.metadata.namespace }}{{ $_ := set $object.metadata "namespace" $namespace }}{{ end -}}
{{- range $object.subjects }}{{ $_ := set . "namespace" $namespace }}{{ end -}}
{{- if and (eq $object.kind "StorageClass") (eq $object.metadata.name $values.defaultStorageClass) -}}
{{- $_ := set $object.metadata "annotations" (dict "storageclass.kubernetes.io/is-default-class" "true") -}}
{{- end -}}
{{- include "ballast.images" . -}}
{{- if and (eq $object.kind "DaemonSet") (eq $object.metadata.name "ballastd") -}}
{{- include "ballast.storage" . -}}
{{- include "ballast.vaultFiles" . -}}
{{- end -}}
{{- if include "ballast.hasOperator" .root }}{{ include "ballast.operatorFiles" . }}{{ end -}}
{{- include "ballast.modules" . -}}
{{- include "ballast.certificates" . -}}
{{- include "ballast.pod" . -}}
{{- include "ballast.counts" . -}}
{{- include "ballast.metrics" . -}}
{{- include "ballast.checksum" . -}}
{{- include "ballast.snapshotApi" . -}}
{{- include "ballast.backups" . -}}
{{- include "ballast.backupAccount" . -}}
{{- include "ballast.userIds" . -}}
{{- end -}}

{{- /* Applies `image` and `sidecars`. */ -}}
{{- define "ballast.images" -}}
{{- $values := .root.Values -}}
{{- $image := printf "%s:%s" $values.image.name ($values.image.tag | default .root.Chart.AppVersion) -}}
{{- with dig "spec" "template" "spec" dict .object -}}
{{- range concat (.initContainers | default list) .containers -}}
{{- $_ := set . "image" (eq .image "ballast" | ternary $image (replace "registry.k8s.io/sig-storage" $values.sidecars .image)) -}}
{{- end -}}
{{- $secrets := list -}}
{{- range $values.image.pullSecrets }}{{ $secrets = append $secrets (dict "name" .) }}{{ end -}}
{{- if $secrets }}{{ $_ := set . "imagePullSecrets" $secrets }}{{ end -}}
{{- end -}}
{{- end -}}

{{- /* The same for the pod of the storage nodes. */ -}}
{{- define "ballast.storage" -}}
{{- $pod := .object.spec.template.spec -}}
{{- $container := first $pod.containers -}}
{{- with .root.Values.resources }}{{ $_ := set $container "resources" . }}{{ end -}}
{{- if or .root.Values.filePools .root.Values.directory -}}
{{- $folder := .root.Values.directory | default "/var/lib/ballast" | clean -}}
{{- $patch := (.root.Files.Get "copies/file-pools/ballastd.yaml" | replace "/var/lib/ballast" $folder | fromYaml).spec.template.spec -}}
{{- $changed := first $patch.containers -}}
{{- $_ := mergeOverwrite $container.securityContext $changed.securityContext -}}
{{- if not (dig "sysResource" true .root.Values.AsMap) }}{{ $_ := unset $container.securityContext.capabilities "add" }}{{ end -}}
{{- $mounts := dict "all" $container.volumeMounts "patch" $changed.volumeMounts "key" "mountPath" -}}
{{- $_ := set $container "volumeMounts" (include "ballast.patched" $mounts | fromYamlArray) -}}
{{- $volumes := dict "all" $pod.volumes "patch" $patch.volumes "key" "name" -}}
{{- $_ := set $pod "volumes" (include "ballast.patched" $volumes | fromYamlArray) -}}
{{- end -}}
{{- end -}}

{{- /* A list with kustomize's changes: entries that are new, and `$patch: delete` for those that go. */ -}}
{{- define "ballast.patched" -}}
{{- $key := .key -}}
{{- $gone := list -}}
{{- $left := list -}}
{{- range .patch -}}
{{- if hasKey . "$patch" }}{{ $gone = append $gone (get . $key) }}{{ else }}{{ $left = append $left . }}{{ end -}}
{{- end -}}
{{- range .all }}{{ if not (has (get . $key) $gone) }}{{ $left = append $left . }}{{ end }}{{ end -}}
{{- toYaml $left -}}
{{- end -}}

{{- /* Leaves out what loads modules. After `--reuse-values`, newer values have no default, hence `dig`. */ -}}
{{- define "ballast.modules" -}}
{{- if and (eq .object.kind "DaemonSet") (eq .object.metadata.name "ballast-csi-node") (not (dig "loadModules" true .root.Values.AsMap)) -}}
{{- $pod := unset .object.spec.template.spec "initContainers" -}}
{{- $gone := list (dict "name" "modules" "$patch" "delete") (dict "name" "host-root" "$patch" "delete") -}}
{{- $volumes := dict "all" $pod.volumes "patch" $gone "key" "name" -}}
{{- $_ := set $pod "volumes" (include "ballast.patched" $volumes | fromYamlArray) -}}
{{- end -}}
{{- end -}}

{{- /* Applies `pods`. */ -}}
{{- define "ballast.pod" -}}
{{- $parts := dict "ballastd" "storage" "ballast-csi-node" "nodePlugin" "ballast-csi-controller" "controller" "ballast-csi-snapshotter" "snapshotter" "ballast-snapshot-controller" "snapshotter" "ballast-operator" "controller" "ballast-backup" "backup" -}}
{{- $given := dig "pods" (get $parts .object.metadata.name) dict .root.Values.AsMap | deepCopy -}}
{{- /* These two only run where the others do. */ -}}
{{- if has .object.metadata.name (list "ballast-operator" "ballast-snapshot-controller") }}{{ $_ := unset $given "resources" }}{{ end -}}
{{- with $pod := dig "spec" "template" "spec" dict .object -}}
{{- $_ := mergeOverwrite $pod (pick $given "nodeSelector" "affinity") -}}
{{- range $key, $value := pick $given "tolerations" "priorityClassName" }}{{ $_ := set $pod $key $value }}{{ end -}}
{{- with $given.resources -}}
{{- /* A request and its limit go together: ours beside the user's could put the request above the limit. */ -}}
{{- $resources := (first $pod.containers).resources -}}
{{- range $name := keys (.requests | default dict) (.limits | default dict) -}}
{{- range pick $resources "requests" "limits" }}{{ $_ := unset . $name }}{{ end -}}
{{- end -}}
{{- $_ := mergeOverwrite $resources . -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Applies `replicas` and `controllers`. */ -}}
{{- define "ballast.counts" -}}
{{- if and (eq .object.kind "StorageClass") .root.Values.replicas -}}
{{- $_ := set .object.parameters "replicas" (toString .root.Values.replicas) -}}
{{- end -}}
{{- if and (eq .object.kind "Deployment") (eq .object.metadata.name "ballast-csi-controller") .root.Values.controllers -}}
{{- $_ := set .object.spec "replicas" (int .root.Values.controllers) -}}
{{- end -}}
{{- end -}}

{{- /* Has the sidecars serve metrics, each on a port of its name. */ -}}
{{- define "ballast.metrics" -}}
{{- if dig "prometheus" "podMonitor" false .root.Values.AsMap -}}
{{- $ports := dict "csi-provisioner" 9809 "csi-attacher" 9810 "csi-resizer" 9811 "csi-snapshotter" 9812 -}}
{{- range $container := dig "spec" "template" "spec" "containers" list .object -}}
{{- with get $ports $container.name -}}
{{- $_ := set $container "args" (append $container.args (printf "--http-endpoint=:%d" .)) -}}
{{- $_ := set $container "ports" (list (dict "name" $container.name "containerPort" .)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Makes a pod depend on what it reads of the ConfigMap. */ -}}
{{- define "ballast.checksum" -}}
{{- if and .root.Values.restartOnChange (has .object.kind (list "DaemonSet" "Deployment")) -}}
{{- $data := (include (print .root.Template.BasePath "/config.yaml") .root | fromYaml).data -}}
{{- $sum := eq .object.metadata.name "ballastd" | ternary $data $data.endpoints | toJson | sha256sum -}}
{{- $_ := mergeOverwrite .object.spec.template.metadata (dict "annotations" (dict "ballast.storage/configuration" $sum)) -}}
{{- end -}}
{{- end -}}

{{- /* Applies `snapshots: with-api`. */ -}}
{{- define "ballast.snapshotApi" -}}
{{- if eq (toString .root.Values.snapshots) "with-api" -}}
{{- $metadata := .object.metadata -}}
{{- if eq .object.kind "CustomResourceDefinition" -}}
{{- /* Deleting one would delete the snapshots of every driver. */ -}}
{{- $_ := set $metadata.annotations "helm.sh/resource-policy" "keep" -}}
{{- $_ := set $metadata.annotations "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" -}}
{{- else if has .object.kind (list "VolumeSnapshotClass" "VolumeGroupSnapshotClass") -}}
{{- /* Helm can make it only once its kind exists. With the release's marks, `snapshots: true` can take it over. */ -}}
{{- $_ := set $metadata.annotations "helm.sh/hook" "post-install,post-upgrade,post-rollback" -}}
{{- $_ := merge $metadata.annotations (dict "meta.helm.sh/release-name" .root.Release.Name "meta.helm.sh/release-namespace" .root.Release.Namespace) -}}
{{- $_ := set $metadata "labels" (dict "app.kubernetes.io/managed-by" "Helm") -}}
{{- else if and (eq .object.kind "Deployment") (eq $metadata.name "ballast-csi-controller") -}}
{{- /* The provisioner looks for the API only at its start. */ -}}
{{- $_ := mergeOverwrite .object.spec.template.metadata (dict "annotations" (dict "ballast.storage/snapshots" "with-api")) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Applies `backupSecret` and `groupSnapshots`. */ -}}
{{- define "ballast.backups" -}}
{{- $values := .root.Values -}}
{{- $pod := dig "spec" "template" "spec" dict .object -}}
{{- range $pod.volumes }}{{ if eq .name "repositories" }}{{ $_ := set .secret "secretName" $values.backupSecret }}{{ end }}{{ end -}}
{{- range $pod.containers -}}
{{- range .env }}{{ if and (eq .name "GROUP_SNAPSHOTS") $values.groupSnapshots }}{{ $_ := set . "value" "true" }}{{ end }}{{ end -}}
{{- end -}}
{{- end -}}

{{- /* Applies `backupServiceAccount`. */ -}}
{{- define "ballast.backupAccount" -}}
{{- $annotations := dig "backupServiceAccount" "annotations" dict .root.Values.AsMap -}}
{{- if and $annotations (eq .object.metadata.name "ballast-backup") -}}
{{- if eq .object.kind "ServiceAccount" -}}
{{- $_ := set .object.metadata "annotations" $annotations -}}
{{- else -}}
{{- /* A pod gets its role only when it is created. */ -}}
{{- $_ := mergeOverwrite .object.spec.template.metadata (dict "annotations" (dict "ballast.storage/account" (toJson $annotations | sha256sum))) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Not empty if the cluster has OpenShift's security context constraints. */ -}}
{{- define "ballast.isOpenShift" -}}
{{ if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}true{{ end }}
{{- end -}}

{{- /* OpenShift assigns ids from the namespace's range, and refuses a pod that asks for others. */ -}}
{{- define "ballast.userIds" -}}
{{- if include "ballast.isOpenShift" .root -}}
{{- $context := dig "spec" "template" "spec" "securityContext" dict .object -}}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}{{ $_ := unset $context . }}{{ end -}}
{{- end -}}
{{- end -}}
