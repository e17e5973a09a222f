# Made by scripts/chart.sh. Edit deploy/snapshots/rbac.yaml instead.
# What snapshots and restores ask of Kubernetes' API, and nothing more.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-csi-snapshotter
rules:
  # What is to be taken or deleted; finalizers and annotations on it.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, watch, update, patch]
  # The snapshot's id and size, and whether it is ready.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents/status]
    verbs: [update, patch]
  # The parameters of a snapshot.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  # Says why a snapshot failed.
  - apiGroups: [""]
    resources: [events]
    verbs: [create, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-csi-snapshotter
subjects: [{kind: ServiceAccount, name: ballast-csi-snapshotter, namespace: ballast-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ballast-csi-snapshotter}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ballast-csi-snapshotter
  namespace: ballast-system
rules:
  # The election of a leader.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ballast-csi-snapshotter
  namespace: ballast-system
subjects: [{kind: ServiceAccount, name: ballast-csi-snapshotter, namespace: ballast-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ballast-csi-snapshotter}
---
# For the provisioner of deploy/kubernetes/csi-controller.yaml.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-csi-restorer
rules:
  # The source of a claim. A finalizer guards it until the volume is made; the list finds finalizers
  # that were left.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, update]
  # The snapshot's id.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-csi-restorer
subjects: [{kind: ServiceAccount, name: ballast-csi-controller, namespace: ballast-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ballast-csi-restorer}
