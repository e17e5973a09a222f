# The security context constraints that the DaemonSets need on OpenShift. The default constraint
# refuses host paths and the host's network.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ballast-privileged
  namespace: ballast-system
rules:
  # No other built-in constraint admits host paths together with added capabilities.
  - apiGroups: [security.openshift.io]
    resources: [securitycontextconstraints]
    resourceNames: [privileged]
    verbs: [use]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ballast-privileged
  namespace: ballast-system
subjects:
  - {kind: ServiceAccount, name: ballastd, namespace: ballast-system}
  - {kind: ServiceAccount, name: ballast-csi-node, namespace: ballast-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: ballast-privileged}
