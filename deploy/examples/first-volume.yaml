# A claim, and a pod that uses it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: first
spec:
  storageClassName: ballast
  # ReadWriteOnce is for several pods of one node, ReadWriteOncePod for one pod.
  accessModes: [ReadWriteOncePod]
  resources: {requests: {storage: 10Gi}}
---
apiVersion: v1
kind: Pod
metadata:
  name: first
spec:
  # As a container's first process, `sleep` ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  containers:
    - name: shell
      image: docker.io/library/debian:bookworm-slim
      command: [sleep, infinity]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: first}
