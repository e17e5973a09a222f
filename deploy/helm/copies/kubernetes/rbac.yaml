# Made by scripts/chart.sh. Edit deploy/kubernetes/rbac.yaml instead.
# The API permissions of the controller's sidecars. They share a pod and so a ServiceAccount, but
# each has its own role, which can be removed with it. The controller's ballast-csi reads claims,
# classes and nodes by the provisioner's role. The node plugin's role comes last; ballastd has none.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-csi-provisioner
rules:
  # It makes a PersistentVolume for a claim, guards it with a finalizer, and deletes it in the end.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  # The claims; it writes annotations to them, and guards the source of a clone with a finalizer.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  # To read a claim's classes.
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, volumeattributesclasses]
    verbs: [get, list, watch]
  # Says on the claim why it waits or failed.
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create, update, patch]
  # Topology: which keys the driver has on a node, and the values in the node's labels.
  - apiGroups: [storage.k8s.io]
    resources: [csinodes]
    verbs: [get, list, watch]
  # As above.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  # A volume that is still attached is not deleted.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-csi-attacher
rules:
  # It puts a finalizer on volumes that are attached.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, patch]
  # The driver's name for a node.
  - apiGroups: [storage.k8s.io]
    resources: [csinodes]
    verbs: [get, list, watch]
  # What is to be attached or detached; finalizers on it.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [get, list, watch, patch]
  # Whether that was done, and the publish context for the node.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments/status]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-csi-resizer
rules:
  # It writes the new size to the volume.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, patch]
  # The parameters of the class that a claim changes to.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattributesclasses]
    verbs: [get, list, watch]
  # Claims that ask for more than they have, or for another class.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch]
  # To report the progress of a resize.
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch]
  # To report events on the claim.
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create, update, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ballast-csi-controller
  namespace: ballast-system
rules:
  # Each sidecar elects its own leader.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, watch, list, delete, update, create]
  # The provisioner publishes the free space for each class and node.
  - apiGroups: [storage.k8s.io]
    resources: [csistoragecapacities]
    verbs: [get, list, watch, create, update, patch, delete]
  # The provisioner follows its pod's owners up to the Deployment, which then owns those objects.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
  # As above.
  - apiGroups: [apps]
    resources: [replicasets]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-csi-provisioner
subjects:
  - kind: ServiceAccount
    name: ballast-csi-controller
    namespace: ballast-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: ballast-csi-provisioner
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-csi-attacher
subjects:
  - kind: ServiceAccount
    name: ballast-csi-controller
    namespace: ballast-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: ballast-csi-attacher
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-csi-resizer
subjects:
  - kind: ServiceAccount
    name: ballast-csi-controller
    namespace: ballast-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: ballast-csi-resizer
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ballast-csi-controller
  namespace: ballast-system
subjects:
  - kind: ServiceAccount
    name: ballast-csi-controller
    namespace: ballast-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: ballast-csi-controller
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: ballast-csi-node
rules:
  # The driver reports the zone in its node's label.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: ballast-csi-node
subjects:
  - kind: ServiceAccount
    name: ballast-csi-node
    namespace: ballast-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: ballast-csi-node
