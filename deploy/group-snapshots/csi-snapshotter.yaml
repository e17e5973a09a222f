# A patch for deploy/snapshots/csi-snapshotter.yaml.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ballast-csi-snapshotter
  namespace: ballast-system
spec:
  template:
    spec:
      containers:
        - name: csi-snapshotter
          env: [{name: GROUP_SNAPSHOTS, value: "true"}]
