# Made by scripts/chart.sh. Edit deploy/kubernetes/ballastd.yaml instead.
# The storage nodes: one ballastd on each node with the label ballast.storage/storage-node=true.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballastd
  namespace: ballast-system
# ballastd does not use Kubernetes' API. Only the chart's sidecar for certificates gets a token for
# that API.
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
  # One node at a time: with a second one down, volumes of three replicas have no majority and
  # stall.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  # A margin after a node has caught up, so that a version which soon crashes stops the update. With
  # updateStrategy OnDelete, you set the pace.
  minReadySeconds: 60
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballastd}
      annotations:
        # Karpenter takes a node that runs only DaemonSets for empty, and would delete it.
        karpenter.sh/do-not-disrupt: "true"
        kubectl.kubernetes.io/default-container: ballastd
        prometheus.io/scrape: "true"
        prometheus.io/port: "7432"
    spec:
      nodeSelector: {ballast.storage/storage-node: "true"}
      serviceAccountName: ballastd
      automountServiceAccountToken: false
      # Peers need a stable address for this node (nodes[].peer), and the kernels' NVMe and NBD
      # connections must not depend on a pod's network.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Every pod with a volume depends on this one, so it is evicted last, and killed last when the
      # node is out of memory (oom_score_adj -997).
      priorityClassName: system-node-critical
      # A taint, or a node that is not ready, is no reason to take its replicas away.
      tolerations: [{operator: Exists}]
      # ballastd stops cleanly within 15 s (docs/reference/configuration.md, "Health"). The rest is
      # a margin for slow machines.
      terminationGracePeriodSeconds: 30
      securityContext:
        # SELinux lets a confined container neither write the host's folders nor use io_uring.
        # Hosts without SELinux ignore this.
        seLinuxOptions: {type: spc_t}
      initContainers:
        # The NBD socket gives access to every volume, and the kubelet creates its folder readable
        # by all.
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
          # The kubelet substitutes $(NODE_NAME): each node has its own file in the ConfigMap.
          command: [ballastd]
          # The socket is for ballast-csi on this node. It is set here and not in the ConfigMap,
          # because an old pod, which lacks the socket's folder, already sees a new ConfigMap.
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
          # Fails if a shard does not answer within 5 s. The pod is restarted only after a minute of
          # that, because a restart would make a long disk stall worse.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 6
            failureThreshold: 6
          # Ready means that the node's replicas have caught up and have their encryption keys. The
          # pod then stays ready, even without a majority, because an update replaces all unready
          # pods at once.
          readinessProbe:
            httpGet: {path: "/readyz?include=sync", port: metrics}
            periodSeconds: 5
            timeoutSeconds: 6
          # With one pool and three nodes, buffers, caches and queues take up to 2.1 GiB. The rest
          # is for replicas and their maps (docs/internals/memory.md). Add 768Mi for each further
          # pool.
          # The request equals the limit, because locked memory can't be reclaimed. There is no CPU
          # limit, because a throttled node would miss heartbeats and lose its leaders.
          resources:
            requests: {cpu: "1", memory: 3Gi}
            limits: {memory: 3Gi}
          securityContext:
            # To open the pool's disk: an unprivileged container may open only block devices that
            # the kubelet gave it, and a DaemonSet can't give each node a different one. This
            # includes the two privileges that deploy/file-pools lists (CAP_SYS_RESOURCE, io_uring).
            privileged: true
            # ballastd writes only its pool and its socket.
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: config, mountPath: /etc/ballast, readOnly: true}
            - {name: keys, mountPath: /etc/ballast/keys, readOnly: true}
            - {name: dev, mountPath: /dev}
            - {name: nbd-socket, mountPath: /run/ballast}
      volumes:
        - name: config
          configMap: {name: ballast}
        # The wrapping keys of encrypted volumes (docs/guide/security.md). A node starts without.
        - name: keys
          secret: {secretName: ballast-keys, optional: true, defaultMode: 256}
        # The pools' disks, by their names in /dev/disk/by-id, which are links to others in /dev.
        - name: dev
          hostPath: {path: /dev, type: Directory}
        # For ballast-csi on this node. Not /run/ballast, which the package's systemd unit removes.
        - name: nbd-socket
          hostPath: {path: /run/ballast-nbd, type: DirectoryOrCreate}
