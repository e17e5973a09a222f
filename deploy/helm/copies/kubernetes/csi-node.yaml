# Made by scripts/chart.sh. Edit deploy/kubernetes/csi-node.yaml instead.
# The driver on every node where pods may use volumes: attaches, formats once, mounts.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballast-csi-node
  namespace: ballast-system
# Only for a pod that asks for it.
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ballast-csi-node
  namespace: ballast-system
  labels: {app.kubernetes.io/name: ballast-csi-node}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-csi-node}
  # Volumes stay mounted while the driver is replaced. Only the failover of an NBD device waits for
  # it.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxUnavailable: 1}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballast-csi-node}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      serviceAccountName: ballast-csi-node
      # The driver reads its node's zone.
      automountServiceAccountToken: true
      # The host's network: the kernel's NBD is configured over netlink, which it answers in the
      # host's network namespace only; and the connections that the driver opens for the kernel must
      # outlive this pod.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Pods depend on the driver to reconnect their NBD devices.
      priorityClassName: system-node-critical
      tolerations: [{operator: Exists}]
      # The driver waits up to 20 s for running calls (docs/reference/csi.md).
      terminationGracePeriodSeconds: 30
      securityContext:
        # SELinux lets a confined container neither load a module, nor write the host's folders, nor
        # reach the socket of the privileged driver. Hosts without SELinux ignore this.
        seLinuxOptions: {type: spc_t}
      initContainers:
        # Loads the kernel's NBD and NVMe/TCP clients and its TLS. Either client is enough. Where no
        # container may load modules, as on Talos, remove this one and the volumes that it mounts.
        - name: load-nbd
          image: ballast
          imagePullPolicy: IfNotPresent
          # No partitions by NBD: a raw volume's contents belong to its pod, and a host that used
          # them would keep the volume from being detached. NVMe has no such option, so see
          # deploy/udev. A built-in client needs no loading.
          # The image's modprobe can't read modules compressed with gzip, as Alpine's are. The
          # host's can, but not every host has one in the PATH.
          command:
            - sh
            - -c
            - |
              load() { modprobe "$@" || chroot /host modprobe "$@"; }
              load nvme-tcp
              load tls
              load nbd max_part=0
              test -e /sys/module/nbd -o -e /sys/module/nvme_tcp
          resources: {requests: {cpu: 5m, memory: 8Mi}, limits: {memory: 64Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              # To load modules, and to run the host's modprobe.
              add: [SYS_MODULE, SYS_CHROOT]
          volumeMounts:
            - {name: modules, mountPath: /lib/modules, readOnly: true}
            - {name: host-root, mountPath: /host, readOnly: true}
      containers:
        - name: ballast-csi
          image: ballast
          imagePullPolicy: IfNotPresent
          command: [ballast-csi]
          args:
            - --mode=node
            - --endpoint=unix:///csi/csi.sock
            - --ballast=$(BALLAST_ENDPOINTS)
            - --node-id=$(NODE_NAME)
            - --state-dir=/var/lib/ballast-csi
            # Never use fuse here: its processes would end with this container, and can deadlock.
            - --nbd=kernel
            # The socket of this node's ballastd. If there is none, the driver uses TCP.
            - --nbd-socket=/run/ballast/nbd.sock
            # A precaution, not a measured limit. The scheduler places no pod beyond it.
            - --max-volumes=100
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: BALLAST_ENDPOINTS
              valueFrom: {configMapKeyRef: {name: ballast, key: endpoints}}
            # Reads the node's zone from its label.
            - {name: BALLAST_KUBERNETES, value: "true"}
          livenessProbe:
            # The host's loopback, where the liveness-probe container listens: nobody else can reach
            # it.
            httpGet: {host: 127.0.0.1, path: /healthz, port: 7440}
            initialDelaySeconds: 10
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 3
          resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {memory: 512Mi}}
          securityContext:
            # For mounts that the host sees (Bidirectional needs it), for the kernel's NBD over
            # netlink (CAP_SYS_ADMIN), and for the block devices that appear as it attaches.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: state, mountPath: /var/lib/ballast-csi}
            - {name: dev, mountPath: /dev}
            - {name: run, mountPath: /run}
            - {name: nbd-socket, mountPath: /run/ballast, readOnly: true}
            - name: kubelet
              mountPath: /var/lib/kubelet
              # What is mounted here must be seen by the host, its kubelet and the pods.
              mountPropagation: Bidirectional
        - name: node-driver-registrar
          image: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.18.1
          args:
            - --csi-address=/csi/csi.sock
            # The same socket, as the kubelet on the host sees it.
            - --kubelet-registration-path=/var/lib/kubelet/plugins/csi.ballast.storage/csi.sock
            - --http-endpoint=127.0.0.1:7441
          livenessProbe:
            httpGet: {host: 127.0.0.1, path: /healthz, port: 7441}
            initialDelaySeconds: 10
            periodSeconds: 20
            timeoutSeconds: 5
          resources: {requests: {cpu: 5m, memory: 16Mi}, limits: {memory: 128Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: registration, mountPath: /registration}
        - name: liveness-probe
          image: registry.k8s.io/sig-storage/livenessprobe:v2.20.1
          args: [--csi-address=/csi/csi.sock, "--http-endpoint=127.0.0.1:7440", --probe-timeout=3s]
          resources: {requests: {cpu: 5m, memory: 16Mi}, limits: {memory: 128Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: socket, mountPath: /csi}]
      volumes:
        # The driver's socket, where the kubelet looks for it.
        - name: socket
          hostPath: {path: /var/lib/kubelet/plugins/csi.ballast.storage, type: DirectoryOrCreate}
        # The registrar announces the driver to the kubelet here.
        - name: registration
          hostPath: {path: /var/lib/kubelet/plugins_registry, type: DirectoryOrCreate}
        # Staging paths and the pods' volumes lie below it.
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: DirectoryOrCreate}
        # Records of what is staged must outlive the pod.
        - name: state
          hostPath: {path: /var/lib/ballast-csi, type: DirectoryOrCreate}
        # The devices of attached volumes appear here after the container has started.
        - name: dev
          hostPath: {path: /dev, type: DirectoryOrCreate}
        # The folder, because each start of ballastd makes the socket anew. It may stay empty.
        - name: nbd-socket
          hostPath: {path: /run/ballast-nbd, type: DirectoryOrCreate}
        # The kernel's modules, for modprobe only.
        - name: modules
          hostPath: {path: /lib/modules, type: DirectoryOrCreate}
        # The host's own modprobe, with its libraries.
        - name: host-root
          hostPath: {path: /, type: Directory}
        # For mount and blkid, which keep small files in /run; gone with the pod.
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 8Mi}
