# The operator, which makes a cluster of the labelled nodes (docs/reference/operator.md). The chart
# has it with `disks` or `directory`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballast-operator
  namespace: ballast-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-operator
rules:
  # The storage nodes' addresses, labels and taints.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # No cluster is created while volumes of an earlier one exist.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-operator
subjects: [{kind: ServiceAccount, name: ballast-operator, namespace: ballast-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ballast-operator}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ballast-operator
  namespace: ballast-system
rules:
  # It reads the chart's ConfigMap, and makes its own. A creation can't be limited to a name.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, create]
  # A change of the chart's values starts a round.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [ballast]
    verbs: [list, watch]
  # Its own has the cluster's id and the nodes' files.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [ballast-cluster]
    verbs: [update]
  # It makes the Secret with the default key. A creation can't be limited to a name.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  # It holds that Secret by a finalizer while no copy of a key is confirmed.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [ballast-keys]
    verbs: [get, update]
  # One guard for each storage node.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [list, watch, create, update, delete]
  # The guards belong to their budget, and end with it.
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ballast-operator
  namespace: ballast-system
subjects: [{kind: ServiceAccount, name: ballast-operator, namespace: ballast-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ballast-operator}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ballast-operator
  namespace: ballast-system
  labels: {app.kubernetes.io/name: ballast-operator}
spec:
  # While its node is lost, no node joins and no guard is added. No volume waits for it.
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-operator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballast-operator}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      serviceAccountName: ballast-operator
      priorityClassName: system-cluster-critical
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534  # any user but root
        seccompProfile: {type: RuntimeDefault}  # nothing here needs more
      containers:
        - name: operator
          image: ballast
          imagePullPolicy: IfNotPresent
          command: [ballast-operator]
          args: [--namespace=$(NAMESPACE)]
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          # It reads the whole objects of all storage nodes.
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
---
# A node may be drained only while all other storage nodes are in service and in sync.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ballast-guard
  namespace: ballast-system
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-guard}
