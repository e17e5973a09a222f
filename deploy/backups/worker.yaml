# The worker that does the cluster's backup jobs. It is the only pod with the store's credentials and
# the repository's key, and asks nothing of Kubernetes.
# The account has no permissions in Kubernetes. A cloud can give it a role in place of fixed keys.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ballast-backup
  namespace: ballast-system
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ballast-backup
  namespace: ballast-system
  labels: {app.kubernetes.io/name: ballast-backup}
spec:
  # While its node is lost, backups and restores wait. The next pod goes on from their last minute.
  replicas: 1
  # A repository in a directory must never have two workers.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: ballast-backup}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ballast-backup}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      serviceAccountName: ballast-backup
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534  # any user but root
        runAsGroup: 65534
        seccompProfile: {type: RuntimeDefault}  # nothing here needs more
      containers:
        - name: worker
          image: ballast
          imagePullPolicy: IfNotPresent
          command: [ballast-backup]
          args: [run]
          env:
            - name: BALLAST_ENDPOINT
              valueFrom: {configMapKeyRef: {name: ballast, key: endpoints}}
            - {name: BALLAST_BACKUP_CONFIG, value: /etc/ballast-backup/backup.toml}
          # Enough for four repositories: each runs two jobs at once, of up to 256 MiB each. Add
          # 512Mi for each further repository (docs/guide/sizing.md).
          resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 2304Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts: [{name: repositories, mountPath: /etc/ballast-backup, readOnly: true}]
      volumes:
        # backup.toml, and the files that it names.
        - name: repositories
          secret: {secretName: ballast-backup}
