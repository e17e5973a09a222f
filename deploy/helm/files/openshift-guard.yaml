# The guards' account on OpenShift. With the default account, every pod of the namespace would get
# the guards' security context constraint.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballast-guard
  namespace: ballast-system
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ballast-guard
  namespace: ballast-system
rules:
  # Like the default constraint, but admits the host's network.
  - apiGroups: [security.openshift.io]
    resources: [securitycontextconstraints]
    resourceNames: [hostnetwork-v2]
    verbs: [use]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ballast-guard
  namespace: ballast-system
subjects: [{kind: ServiceAccount, name: ballast-guard, namespace: ballast-system}]
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ballast-guard}
