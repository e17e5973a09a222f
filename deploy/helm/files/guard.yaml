# What the operator makes for each storage node, with that node's name and tolerations added.
apiVersion: apps/v1
kind: Deployment
metadata:
  namespace: ballast-system
  name: ballast-guard
  labels: {app.kubernetes.io/name: ballast-guard}
spec:
  replicas: 1
  revisionHistoryLimit: 0
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-guard}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballast-guard}
    spec:
      # So that the kubelet's probe reaches the ballastd of this node.
      hostNetwork: true
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      # `sleep` ignores SIGTERM. In this time the next pod is made, so the budget never misses one.
      terminationGracePeriodSeconds: 5
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534  # any user but root
        seccompProfile: {type: RuntimeDefault}  # nothing here needs more
      containers:
        - name: guard
          image: ballast
          imagePullPolicy: IfNotPresent
          command: [sleep, infinity]
          readinessProbe:
            httpGet: {path: /in-sync, port: 7432}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 1
          resources: {requests: {cpu: 1m, memory: 8Mi}, limits: {memory: 32Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
