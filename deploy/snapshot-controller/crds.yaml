# kubectl create -f deploy/snapshot-controller/crds.yaml        (docs/guide/listed-nodes.md)
# The API of snapshots and their groups, only for a cluster that has none. `create` fails where it
# exists, whereas `apply` would overwrite what a distribution manages. Deleting these definitions
# deletes every VolumeSnapshot of every driver.
#
# The API belongs to Kubernetes, which approved it in the pull requests named below. Its own
# definitions, with a description of each field, are in client/config/crd of
# github.com/kubernetes-csi/external-snapshotter; they can be applied instead of these, or over
# them. deploy/check compares the fields here with the API's Go types.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumesnapshotclasses.snapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: "https://github.com/kubernetes-csi/external-snapshotter/pull/814"}
spec:
  group: snapshot.storage.k8s.io
  scope: Cluster
  names: {kind: VolumeSnapshotClass, plural: volumesnapshotclasses, shortNames: [vsclass, vsclasses]}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns:
        - {name: Driver, type: string, jsonPath: .driver}
        - {name: DeletionPolicy, type: string, jsonPath: .deletionPolicy}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: Which driver takes a snapshot, and whether the snapshot goes with its VolumeSnapshot.
          type: object
          required: [driver, deletionPolicy]
          properties:
            driver: {type: string}
            deletionPolicy: {type: string, enum: [Delete, Retain]}
            parameters: {type: object, additionalProperties: {type: string}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumesnapshots.snapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: "https://github.com/kubernetes-csi/external-snapshotter/pull/814"}
spec:
  group: snapshot.storage.k8s.io
  scope: Namespaced
  names: {kind: VolumeSnapshot, plural: volumesnapshots, shortNames: [vs]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
        - {name: SourcePVC, type: string, jsonPath: .spec.source.persistentVolumeClaimName}
        - {name: SourceSnapshotContent, type: string, jsonPath: .spec.source.volumeSnapshotContentName}
        - {name: RestoreSize, type: string, jsonPath: .status.restoreSize}
        - {name: SnapshotClass, type: string, jsonPath: .spec.volumeSnapshotClassName}
        - {name: SnapshotContent, type: string, jsonPath: .status.boundVolumeSnapshotContentName}
        - {name: CreationTime, type: date, jsonPath: .status.creationTime}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: A user's request for a snapshot of a claim, or for one that exists already.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [source]
              properties:
                volumeSnapshotClassName: {type: string, minLength: 1}
                source:
                  type: object
                  minProperties: 1
                  maxProperties: 1
                  x-kubernetes-validations: [{rule: self == oldSelf, message: the source of a snapshot never changes}]
                  properties:
                    persistentVolumeClaimName: {type: string}
                    volumeSnapshotContentName: {type: string}
            status:
              type: object
              properties:
                readyToUse: {type: boolean}
                creationTime: {type: string, format: date-time}
                restoreSize: {x-kubernetes-int-or-string: true}
                boundVolumeSnapshotContentName: {type: string}
                volumeGroupSnapshotName: {type: string}
                error:
                  type: object
                  properties: {message: {type: string}, time: {type: string, format: date-time}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumesnapshotcontents.snapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: "https://github.com/kubernetes-csi/external-snapshotter/pull/955"}
spec:
  group: snapshot.storage.k8s.io
  scope: Cluster
  names: {kind: VolumeSnapshotContent, plural: volumesnapshotcontents, shortNames: [vsc, vscs]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
        - {name: RestoreSize, type: integer, jsonPath: .status.restoreSize}
        - {name: DeletionPolicy, type: string, jsonPath: .spec.deletionPolicy}
        - {name: Driver, type: string, jsonPath: .spec.driver}
        - {name: VolumeSnapshotClass, type: string, jsonPath: .spec.volumeSnapshotClassName}
        - {name: VolumeSnapshot, type: string, jsonPath: .spec.volumeSnapshotRef.name}
        - {name: VolumeSnapshotNamespace, type: string, jsonPath: .spec.volumeSnapshotRef.namespace}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: A snapshot in a storage system, bound to one VolumeSnapshot.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [driver, deletionPolicy, source, volumeSnapshotRef]
              # The provisioner relies on the mode to keep a raw device from being restored as a
              # file system.
              x-kubernetes-validations:
                - rule: >-
                    !has(oldSelf.sourceVolumeMode) ||
                    has(self.sourceVolumeMode) && self.sourceVolumeMode == oldSelf.sourceVolumeMode
                  message: sourceVolumeMode never changes once it is set
              properties:
                driver: {type: string}
                deletionPolicy: {type: string, enum: [Delete, Retain]}
                volumeSnapshotClassName: {type: string}
                sourceVolumeMode: {type: string}
                source:
                  type: object
                  minProperties: 1
                  maxProperties: 1
                  x-kubernetes-validations: [{rule: self == oldSelf, message: the source of a snapshot never changes}]
                  properties:
                    volumeHandle: {type: string}
                    snapshotHandle: {type: string}
                volumeSnapshotRef:
                  type: object
                  required: [name, namespace]
                  x-kubernetes-map-type: atomic
                  properties:
                    apiVersion: {type: string}
                    kind: {type: string}
                    namespace: {type: string}
                    name: {type: string}
                    uid: {type: string}
                    resourceVersion: {type: string}
                    fieldPath: {type: string}
            status:
              type: object
              properties:
                readyToUse: {type: boolean}
                # Nanoseconds since 1970.
                creationTime: {type: integer, format: int64}
                # Bytes.
                restoreSize: {type: integer, format: int64, minimum: 0}
                snapshotHandle: {type: string}
                volumeGroupSnapshotHandle: {type: string}
                error:
                  type: object
                  properties: {message: {type: string}, time: {type: string, format: date-time}}
---
# Each of the three for groups has one schema in two versions, as Kubernetes' own have: the
# controller uses v1, and older clients v1beta2.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumegroupsnapshotclasses.groupsnapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: "https://github.com/kubernetes-csi/external-snapshotter/pull/1337"}
spec:
  group: groupsnapshot.storage.k8s.io
  scope: Cluster
  names: {kind: VolumeGroupSnapshotClass, plural: volumegroupsnapshotclasses, shortNames: [vgsclass, vgsclasses]}
  versions:
    - name: v1
      served: true
      storage: false
      additionalPrinterColumns:
        - {name: Driver, type: string, jsonPath: .driver}
        - {name: DeletionPolicy, type: string, jsonPath: .deletionPolicy}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &class
        openAPIV3Schema:
          description: Which driver takes a group's snapshots, and whether they go with their VolumeGroupSnapshot.
          type: object
          required: [driver, deletionPolicy]
          properties:
            driver: {type: string}
            deletionPolicy: {type: string, enum: [Delete, Retain]}
            parameters: {type: object, additionalProperties: {type: string}}
    - {name: v1beta2, served: true, storage: true, schema: *class}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumegroupsnapshots.groupsnapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: "https://github.com/kubernetes-csi/external-snapshotter/pull/1337"}
spec:
  group: groupsnapshot.storage.k8s.io
  scope: Namespaced
  names: {kind: VolumeGroupSnapshot, plural: volumegroupsnapshots, shortNames: [vgs]}
  versions:
    - name: v1
      served: true
      storage: false
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
        - {name: VolumeGroupSnapshotClass, type: string, jsonPath: .spec.volumeGroupSnapshotClassName}
        - {name: VolumeGroupSnapshotContent, type: string, jsonPath: .status.boundVolumeGroupSnapshotContentName}
        - {name: CreationTime, type: date, jsonPath: .status.creationTime}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &group
        openAPIV3Schema:
          description: A user's request for snapshots of several claims at one moment, or for a group that exists already.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [source]
              properties:
                volumeGroupSnapshotClassName: {type: string, minLength: 1}
                source:
                  type: object
                  minProperties: 1
                  maxProperties: 1
                  x-kubernetes-validations: [{rule: self == oldSelf, message: the source of a group never changes}]
                  properties:
                    volumeGroupSnapshotContentName: {type: string}
                    selector:
                      type: object
                      x-kubernetes-map-type: atomic
                      properties:
                        matchLabels: {type: object, additionalProperties: {type: string}}
                        matchExpressions:
                          type: array
                          items:
                            type: object
                            required: [key, operator]
                            properties:
                              key: {type: string}
                              operator: {type: string}
                              values: {type: array, items: {type: string}}
            status:
              type: object
              properties:
                readyToUse: {type: boolean}
                creationTime: {type: string, format: date-time}
                boundVolumeGroupSnapshotContentName: {type: string}
                error:
                  type: object
                  properties: {message: {type: string}, time: {type: string, format: date-time}}
    - {name: v1beta2, served: true, storage: true, subresources: {status: {}}, schema: *group}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: volumegroupsnapshotcontents.groupsnapshot.storage.k8s.io
  annotations: {api-approved.kubernetes.io: "https://github.com/kubernetes-csi/external-snapshotter/pull/1337"}
spec:
  group: groupsnapshot.storage.k8s.io
  scope: Cluster
  names: {kind: VolumeGroupSnapshotContent, plural: volumegroupsnapshotcontents, shortNames: [vgsc, vgscs]}
  versions:
    - name: v1
      served: true
      storage: false
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
        - {name: DeletionPolicy, type: string, jsonPath: .spec.deletionPolicy}
        - {name: Driver, type: string, jsonPath: .spec.driver}
        - {name: VolumeGroupSnapshot, type: string, jsonPath: .spec.volumeGroupSnapshotRef.name}
        - {name: VolumeGroupSnapshotNamespace, type: string, jsonPath: .spec.volumeGroupSnapshotRef.namespace}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &content
        openAPIV3Schema:
          description: A group of snapshots in a storage system, bound to one VolumeGroupSnapshot.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [driver, deletionPolicy, source, volumeGroupSnapshotRef]
              properties:
                driver: {type: string}
                deletionPolicy: {type: string, enum: [Delete, Retain]}
                volumeGroupSnapshotClassName: {type: string}
                source:
                  type: object
                  minProperties: 1
                  maxProperties: 1
                  x-kubernetes-validations: [{rule: self == oldSelf, message: the source of a group never changes}]
                  properties:
                    volumeHandles: {type: array, items: {type: string}}
                    groupSnapshotHandles:
                      type: object
                      required: [volumeGroupSnapshotHandle, volumeSnapshotHandles]
                      properties:
                        volumeGroupSnapshotHandle: {type: string}
                        volumeSnapshotHandles: {type: array, items: {type: string}}
                volumeGroupSnapshotRef:
                  type: object
                  required: [name, namespace]
                  x-kubernetes-map-type: atomic
                  properties:
                    apiVersion: {type: string}
                    kind: {type: string}
                    namespace: {type: string}
                    name: {type: string}
                    uid: {type: string}
                    resourceVersion: {type: string}
                    fieldPath: {type: string}
            status:
              type: object
              properties:
                readyToUse: {type: boolean}
                creationTime: {type: string, format: date-time}
                volumeGroupSnapshotHandle: {type: string}
                volumeSnapshotInfoList:
                  type: array
                  items:
                    type: object
                    properties:
                      volumeHandle: {type: string}
                      snapshotHandle: {type: string}
                      readyToUse: {type: boolean}
                      # Nanoseconds since 1970.
                      creationTime: {type: integer, format: int64}
                      # Bytes.
                      restoreSize: {type: integer, format: int64}
                error:
                  type: object
                  properties: {message: {type: string}, time: {type: string, format: date-time}}
    - {name: v1beta2, served: true, storage: true, subresources: {status: {}}, schema: *content}
