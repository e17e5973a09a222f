# The storage nodes: one ballastd on each node with the label ballast.storage/storage-node=true.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballastd
  namespace: ballast-system
# It asks nothing of Kubernetes' API.
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ballastd
  namespace: ballast-system
  labels: {app.kubernetes.io/name: ballastd}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: ballastd}
  # One node at a time: with a second one down, volumes of three replicas have no majority and stall.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  # Ready is not yet caught up. This gives a replica time to; a node that was away for long may need more:
  # `ballastctl status` tells. With updateStrategy OnDelete, you decide when the next one goes.
  minReadySeconds: 60
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballastd}
      annotations:
        kubectl.kubernetes.io/default-container: ballastd
        prometheus.io/scrape: "true"
        prometheus.io/port: "7432"
    spec:
      nodeSelector: {ballast.storage/storage-node: "true"}
      serviceAccountName: ballastd
      automountServiceAccountToken: false
      # The host's network: the other nodes know this one by an address that must stay (nodes[].peer), and kernels hold
      # NBD connections to it that must not go through a network that ends with a pod.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Everything on the node that has a volume waits for this pod: it goes last, and the kubelet makes it the last
      # choice when the node is out of memory (oom_score_adj -997).
      priorityClassName: system-node-critical
      # A taint, or a node that is not ready, is no reason to take its replicas away.
      tolerations: [{operator: Exists}]
      # It stops in order within 15 s (docs/reference/configuration.md, "Health"); the rest is for a slow machine.
      terminationGracePeriodSeconds: 30
      initContainers:
        # The NBD socket leads to every volume, and the kubelet makes its folder open to all.
        - name: close-socket-folder
          image: ballast
          imagePullPolicy: IfNotPresent
          command: [sh, -c, "chmod 700 /run/ballast"]
          resources: {requests: {cpu: 5m, memory: 8Mi}, limits: {memory: 64Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: nbd-socket, mountPath: /run/ballast}]
      containers:
        - name: ballastd
          image: ballast
          imagePullPolicy: IfNotPresent
          # $(NODE_NAME) is put in by the kubelet: each node has a file of its own in the ConfigMap.
          command: [ballastd]
          # The socket is for ballast-csi on this node. It is named here, beside its folder: a pod that has not been replaced
          # yet already sees a new ConfigMap.
          args: [run, --config=/etc/ballast/$(NODE_NAME).toml, --nbd-socket=/run/ballast/nbd.sock]
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            # For `kubectl exec ds/ballastd -- ballastctl status`: any node that answers.
            - name: BALLAST_ENDPOINT
              valueFrom: {configMapKeyRef: {name: ballast, key: endpoints}}
          ports:
            - {name: peer, containerPort: 7430, hostPort: 7430}
            - {name: grpc, containerPort: 7431, hostPort: 7431}
            - {name: metrics, containerPort: 7432, hostPort: 7432}
            - {name: nbd, containerPort: 10809, hostPort: 10809}
          # A shard that does not answer for 5 s makes it fail. A minute of that, so that a disk's long pause is not
          # made worse by a restart.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 6
            failureThreshold: 6
          # Pool 0 is open and the cluster has accepted the node. Not the majority: an update replaces all pods that are
          # not ready at once.
          readinessProbe:
            httpGet: {path: "/readyz?exclude=majority", port: metrics}
            periodSeconds: 5
            timeoutSeconds: 6
          # The bounds of one pool (docs/internals/memory.md: buffers, log cache, map, peers' queues) are 0.6 GiB in sum, the
          # requests of clients 256 MiB (memory.requests), those of the other nodes' clients to volumes led here as much
          # for each node: docs/guide/memory.md. Add 512Mi for each further pool. Request and limit are equal, so that the node keeps that
          # memory free for it: locked memory (memory.lock) can't be reclaimed, and a limit above the request would be a
          # promise that the node can break by killing it. No limit of CPU: throttled, it would miss heartbeats and lose
          # its leaders.
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            # For the pool's disk: an unprivileged container's device cgroup refuses every block device that
            # the kubelet did not hand it, and a DaemonSet can't hand a disk of its own to each node. It brings the two
            # rights with it that deploy/file-pools asks for by name (CAP_SYS_RESOURCE, io_uring).
            privileged: true
            # It writes to its pool, makes its socket, and nothing else.
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: config, mountPath: /etc/ballast, readOnly: true}
            - {name: dev, mountPath: /dev}
            - {name: nbd-socket, mountPath: /run/ballast}
      volumes:
        - name: config
          configMap: {name: ballast}
        # The pools' disks, by their names in /dev/disk/by-id, which are links to others in /dev.
        - name: dev
          hostPath: {path: /dev, type: Directory}
        # For ballast-csi on this node. Not /run/ballast, which the package's systemd unit removes.
        - name: nbd-socket
          hostPath: {path: /run/ballast-nbd, type: DirectoryOrCreate}
