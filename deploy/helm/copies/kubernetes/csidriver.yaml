# Made by scripts/chart.sh. Edit deploy/kubernetes/csidriver.yaml instead.
# Describes the driver to Kubernetes. To change a field that is marked "immutable", delete the
# object and apply it again.
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.ballast.storage
spec:
  # ControllerPublishVolume takes the lease without which no node may use a volume. Immutable.
  attachRequired: true
  # ext4 and xfs on a volume of one node: the kubelet may change owners to the pod's fsGroup.
  fsGroupPolicy: File
  # The scheduler checks the free space before it places a pod that waits for a volume.
  storageCapacity: true
  # The driver does not need the pod's name.
  podInfoOnMount: false
  # Mounting with -o context= has not been tested; the kubelet relabels files instead.
  seLinuxMount: false
  # There are no inline volumes: every volume has a claim. Immutable.
  volumeLifecycleModes: [Persistent]
