{{- /* The value `tls`, or its default. YAML reads a bare `off` as false. */ -}}
{{- define "ballast.tls" -}}
{{- $given := dig "tls" "" .Values.AsMap | toString | replace "false" "off" -}}
{{ $given | default (include "ballast.hasOperator" . | empty | ternary "off" "required") }}
{{- end -}}

{{- /* Gives each pod that needs one its certificate. */ -}}
{{- define "ballast.certificates" -}}
{{- $tls := include "ballast.tls" .root -}}
{{- $pod := dig "spec" "template" "spec" dict .object -}}
{{- $name := .object.metadata.name -}}
{{- if and $pod (ne $tls "off") -}}
{{- $container := first $pod.containers -}}
{{- if eq $name "ballastd" -}}
{{- include "ballast.renewal" (dict "pod" $pod "role" "node") -}}
{{- /* Root in the pod is an administrator there, and needs no certificate. */ -}}
{{- range $container.env }}{{ if eq .name "BALLAST_ENDPOINT" }}{{ $_ := set (unset . "valueFrom") "value" "unix:/run/ballast/admin.sock" }}{{ end }}{{ end -}}
{{- else if eq $name "ballast-operator" -}}
{{- include "ballast.onStorageNodes" $pod -}}
{{- else if and (ne $tls "storage") (contains "BALLAST_ENDPOINT" (toJson $pod)) -}}
{{- $folder := "/var/lib/ballast-tls" -}}
{{- if eq $name "ballast-csi-node" -}}
{{- include "ballast.renewal" (dict "pod" $pod "role" "host") -}}
{{- $folder = print $folder "/current" -}}
{{- else -}}
{{- $role := eq $name "ballast-backup" | ternary "ballast-worker" "ballast-controller" -}}
{{- /* A release whose operator never ran can be uninstalled too. */ -}}
{{- $secret := dict "secretName" $role "optional" (eq .object.kind "Job") -}}
{{- $_ := set $pod "volumes" (append ($pod.volumes | default list) (dict "name" "tls" "secret" $secret)) -}}
{{- $_ := set $container "volumeMounts" (append ($container.volumeMounts | default list) (dict "name" "tls" "mountPath" $folder "readOnly" true)) -}}
{{- include "ballast.onStorageNodes" $pod -}}
{{- end -}}
{{- $_ := set $container "env" (append $container.env (dict "name" "BALLAST_TLS_DIR" "value" $folder)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- /* Root on the node of such a pod can reach all volumes, as root on a storage node can anyway. */ -}}
{{- define "ballast.onStorageNodes" -}}
{{- $term := dict "matchExpressions" (list (dict "key" "ballast.storage/storage-node" "operator" "In" "values" (list "true"))) -}}
{{- $preferred := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "preference" $term)) -}}
{{- $_ := merge . (dict "affinity" (dict "nodeAffinity" $preferred)) -}}
{{- end -}}

{{- /* A container that waits for the first certificate, and one that renews it. ballastd itself gets no token. */ -}}
{{- define "ballast.renewal" -}}
{{- $main := first .pod.containers -}}
{{- $parts := include "ballast.renewalParts" .role | fromYaml -}}
{{- $sidecar := merge $parts.container (pick $main "image" "imagePullPolicy") -}}
{{- $first := merge (dict "name" "await-certificate" "args" (append $sidecar.args "--once")) $sidecar -}}
{{- $_ := set .pod "initContainers" (append (.pod.initContainers | default list) $first) -}}
{{- $_ := set .pod "containers" (append .pod.containers $sidecar) -}}
{{- $_ := set .pod "volumes" (concat .pod.volumes $parts.volumes) -}}
{{- $_ := set $main "volumeMounts" (append $main.volumeMounts (dict "name" "tls" "mountPath" "/var/lib/ballast-tls" "readOnly" true)) -}}
{{- end -}}

{{- define "ballast.renewalParts" -}}
container:
  name: certificate
  command: [ballast-operator, renew]
  args: [--trust=/etc/ballast-trust, --out=/var/lib/ballast-tls]
  resources: {requests: {cpu: 1m, memory: 16Mi}, limits: {memory: 128Mi}}
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
  volumeMounts:
    - {name: tls, mountPath: /var/lib/ballast-tls}
    - {name: trust, mountPath: /etc/ballast-trust, readOnly: true}
    - {name: token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
volumes:
  # On the node's disk, so that the pod starts while the operator is down.
  - name: tls
    hostPath: {path: /var/lib/ballast-tls/{{ . }}, type: DirectoryOrCreate}
  - name: trust
    configMap: {name: ballast-trust}
  - name: token
    projected:
      sources: [{serviceAccountToken: {path: token}}, {configMap: {name: kube-root-ca.crt}}]
{{- end -}}
