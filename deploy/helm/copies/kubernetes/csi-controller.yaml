# Made by scripts/chart.sh. Edit deploy/kubernetes/csi-controller.yaml instead.
# The driver's controller: ballast-csi, and the sidecars that turn claims and attachments into its
# calls. It has no state, so either pod can take over. deploy/check/sidecars.txt lists the flags
# that these versions of the sidecars accept.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballast-csi-controller
  namespace: ballast-system
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ballast-csi-controller
  namespace: ballast-system
  labels: {app.kubernetes.io/name: ballast-csi-controller}
spec:
  # Each sidecar elects a leader. The second pod is a standby.
  replicas: 2
  # If only two nodes can run these pods, a third could not be scheduled during an update.
  strategy: {rollingUpdate: {maxUnavailable: 1}}
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-csi-controller}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballast-csi-controller}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      serviceAccountName: ballast-csi-controller
      # Without the controller, no volume can move away from a dead node.
      priorityClassName: system-cluster-critical
      # Keep the pods on different nodes, even if one has to wait.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: ballast-csi-controller}
      securityContext:
        runAsNonRoot: true
        # Any user but root: the socket is its owner's only, and all containers here are the same
        # user.
        runAsUser: 65534
        runAsGroup: 65534
        fsGroup: 65534
        seccompProfile: {type: RuntimeDefault}  # nothing here needs more
      containers:
        - name: ballast-csi
          image: ballast
          imagePullPolicy: IfNotPresent
          command: [ballast-csi]
          # --hosts=any where pods with volumes also run on nodes that are no storage nodes.
          args:
            - --mode=controller
            - --endpoint=unix:///csi/csi.sock
            - --ballast=$(BALLAST_ENDPOINTS)
            - --hosts=any
          env:
            - name: BALLAST_ENDPOINTS
              valueFrom: {configMapKeyRef: {name: ballast, key: endpoints}}
            # Reads the allowedTopologies of a claim's class, with the provisioner's permissions.
            - {name: BALLAST_KUBERNETES, value: "true"}
          # Answered by the liveness-probe container, which asks over the socket.
          livenessProbe: &alive
            httpGet: {path: /healthz, port: 9808}
            initialDelaySeconds: 10
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
          securityContext: &locked-down
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: csi-provisioner
          image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --default-fstype=ext4
            # Names the claim, by which the driver finds its class.
            - --extra-create-metadata
            # Makes CSIStorageCapacity objects, owned by the Deployment: two levels above this pod.
            - --enable-capacity
            - --capacity-ownerref-level=2
            # There is one object for each node and class, and no pod starts without its object. At
            # the default of one request a second, 100 nodes would wait for minutes.
            - --kube-api-capacity-qps=50
            - --kube-api-capacity-burst=100
            - --capacity-threads=4
            # It asks whether a restore is done at growing intervals, by default up to five minutes.
            - --retry-interval-max=30s
            - --timeout=60s
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
          securityContext: *locked-down
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: csi-attacher
          image: registry.k8s.io/sig-storage/csi-attacher:v4.13.1
          args: [--csi-address=/csi/csi.sock, --leader-election, --timeout=60s]
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
          securityContext: *locked-down
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: csi-resizer
          image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
          # Volumes grow while they are used, so it need not watch pods. It also applies a claim's
          # VolumeAttributesClass.
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --handle-volume-inuse-error=false
            - --timeout=60s
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
          securityContext: *locked-down
          volumeMounts: [{name: socket, mountPath: /csi}]
        - name: liveness-probe
          image: registry.k8s.io/sig-storage/livenessprobe:v2.20.1
          args: [--csi-address=/csi/csi.sock, "--http-endpoint=:9808", --probe-timeout=3s]
          resources: {requests: {cpu: 5m, memory: 16Mi}, limits: {memory: 128Mi}}
          securityContext: *locked-down
          volumeMounts: [{name: socket, mountPath: /csi}]
      volumes:
        - name: socket
          emptyDir: {}
---
# A drain waits until the other pod is up. A drain ignores DaemonSets, so ballastd and the node
# plugin have no such budget. Only the chart's operator guards the storage nodes.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ballast-csi-controller
  namespace: ballast-system
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-csi-controller}
