# kubectl apply -f deploy/snapshot-controller/controller.yaml        (docs/guide/listed-nodes.md; crds.yaml first)
# Kubernetes' snapshot controller, only for a cluster that has none. It serves every CSI driver of
# the cluster, so it lives in kube-system and stays when Ballast is uninstalled.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballast-snapshot-controller
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-snapshot-controller
rules:
  # What users ask for; finalizers and the default class on it. It makes and deletes a group's own.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, create, update, patch, delete]
  # Tells users how far a snapshot has come.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots/status]
    verbs: [update, patch]
  # It makes one for each VolumeSnapshot, and deletes it in the end.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, watch, create, update, patch, delete]
  # The driver and the deletion policy of a snapshot.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  # The ids of a group's members.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents/status]
    verbs: [patch]
  # The groups that users ask for; finalizers and the default class on them.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshots]
    verbs: [get, list, watch, update, patch]
  # Tells users how far a group has come.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshots/status]
    verbs: [update, patch]
  # It makes one for each VolumeGroupSnapshot, and deletes it in the end.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents]
    verbs: [get, list, watch, create, update, patch, delete]
  # Binds a content to its group.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents/status]
    verbs: [patch]
  # The driver and the deletion policy of a group.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, list, watch]
  # A finalizer guards the claim while its snapshot is taken.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  # The driver and the id of a claim's volume.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch]
  # Says why a snapshot waits or failed.
  - apiGroups: [""]
    resources: [events]
    verbs: [create, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-snapshot-controller
subjects: [{kind: ServiceAccount, name: ballast-snapshot-controller, namespace: kube-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ballast-snapshot-controller}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ballast-snapshot-controller
  namespace: kube-system
rules:
  # The election of a leader.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ballast-snapshot-controller
  namespace: kube-system
subjects: [{kind: ServiceAccount, name: ballast-snapshot-controller, namespace: kube-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ballast-snapshot-controller}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ballast-snapshot-controller
  namespace: kube-system
  labels: {app.kubernetes.io/name: ballast-snapshot-controller}
spec:
  # While its node is lost, snapshots are neither taken nor deleted. No volume waits for it.
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-snapshot-controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballast-snapshot-controller}
    spec:
      serviceAccountName: ballast-snapshot-controller
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534  # any user but root
        runAsGroup: 65534
        seccompProfile: {type: RuntimeDefault}  # nothing here needs more
      containers:
        - name: snapshot-controller
          image: registry.k8s.io/sig-storage/snapshot-controller:v8.7.1
          args:
            # Keeps the old and the new pod of an update apart.
            - --leader-election
            # At the default of 5 a second, a group can be ready seconds before it has its finalizer.
            # If it is deleted meanwhile, its content and its snapshots stay.
            - --kube-api-qps=100
            - --kube-api-burst=200
          # It keeps every snapshot, claim and volume of the cluster in memory.
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 1Gi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
