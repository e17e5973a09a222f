# Made by scripts/chart.sh. Edit deploy/group-snapshots/rbac.yaml instead.
# What group snapshots ask of Kubernetes' API, and nothing more.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-csi-group-snapshotter
rules:
  # What is to be taken or deleted; finalizers and annotations on it.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents]
    verbs: [get, list, watch, update, patch]
  # The ids of the group and its members.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents/status]
    verbs: [update, patch]
  # The parameters of a group.
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-csi-group-snapshotter
subjects: [{kind: ServiceAccount, name: ballast-csi-snapshotter, namespace: ballast-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ballast-csi-group-snapshotter}
