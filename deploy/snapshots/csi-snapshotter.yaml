# The sidecar that turns VolumeSnapshots into calls, beside a ballast-csi of its own. The driver's
# controller has no state, so this needs no change to deploy/kubernetes/csi-controller.yaml, which
# keeps serving restores and clones.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballast-csi-snapshotter
  namespace: ballast-system
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ballast-csi-snapshotter
  namespace: ballast-system
  labels: {app.kubernetes.io/name: ballast-csi-snapshotter}
spec:
  # While its node is lost, snapshots are neither taken nor deleted. No volume waits for it.
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-csi-snapshotter}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballast-csi-snapshotter}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      serviceAccountName: ballast-csi-snapshotter
      securityContext:
        runAsNonRoot: true
        # Any user but root: the socket is its owner's only, and both containers are the same user.
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}  # nothing here needs more
      containers:
        - name: ballast-csi
          image: ballast
          imagePullPolicy: IfNotPresent
          command: [ballast-csi]
          args: [--mode=controller, "--endpoint=unix:///csi/csi.sock", --ballast=$(BALLAST_ENDPOINTS)]
          env:
            - name: BALLAST_ENDPOINTS
              valueFrom: {configMapKeyRef: {name: ballast, key: endpoints}}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
          securityContext: &locked-down
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: csi-snapshotter
          image: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
          args:
            - --csi-address=/csi/csi.sock
            # Keeps the old and the new pod of an update apart.
            - --leader-election
            - --extra-create-metadata
            - --timeout=60s
            # It asks whether a backup is done at growing intervals, by default up to five minutes.
            - --retry-interval-max=30s
            # At the default of 5 a second, 30 snapshots take 20 seconds, and the sidecar still
            # writes to a content after its snapshot is ready.
            - --kube-api-qps=100
            - --kube-api-burst=200
            - --feature-gates=CSIVolumeGroupSnapshot=$(GROUP_SNAPSHOTS)
          # deploy/group-snapshots sets it, and grants the rights that groups need.
          env: [{name: GROUP_SNAPSHOTS, value: "false"}]
          # It keeps every VolumeSnapshotContent of the cluster in memory.
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 512Mi}}
          securityContext: *locked-down
          volumeMounts: [{name: socket, mountPath: /csi}]
      volumes:
        - name: socket
          emptyDir: {}
