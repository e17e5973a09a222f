# What Ballast claims (docs/reference/csi.md), for -storage.testdriver. The classes are those of deploy/.
StorageClass: {FromExistingClassName: ballast}
SnapshotClass: {FromExistingClassName: ballast}
VolumeAttributesClass: {FromExistingClassName: ballast-gold}
DriverInfo:
  Name: csi.ballast.storage
  # xfs needs 300 MiB.
  SupportedSizeRange: {Min: 1Gi, Max: 64Ti}
  SupportedFsType: {"": {}, ext4: {}, xfs: {}}
  SupportedMountOption: {noatime: {}, discard: {}}
  # The I/O test writes files of 1 and 100 MiB.
  MaxFileSize: 104857600
  # Each node is a segment of its own, so with this key the tests that move a volume between two nodes skip themselves.
  # tests/e2e/tests/conformance keeps the line only for the tests of topology and capacity.
  TopologyKeys: [topology.csi.ballast.storage/node]
  Capabilities:
    persistence: true
    block: true
    fsGroup: true
    exec: true
    snapshotDataSource: true
    pvcDataSource: true
    multipods: true
    # Raw block only. The suite has one switch for both modes, so the file system cases are skipped.
    RWX: true
    controllerExpansion: true
    nodeExpansion: true
    offlineExpansion: true
    onlineExpansion: true
    topology: true
    capacity: true
    readWriteOncePod: true
    capReadOnlyMany: true
    volumeLimits: true
  StressTestOptions: {NumPods: 6, NumRestarts: 3}
  VolumeSnapshotStressTestOptions: {NumPods: 3, NumSnapshots: 10}
  VolumeModifyStressTestOptions: {NumPods: 3}
