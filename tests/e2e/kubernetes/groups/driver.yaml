# What Ballast claims of group snapshots, for -storage.testdriver. The classes are those of deploy/.
StorageClass: {FromExistingClassName: ballast}
SnapshotClass: {FromExistingClassName: ballast}
GroupSnapshotClass: {FromExistingClassName: ballast}
DriverInfo:
  Name: csi.ballast.storage
  SupportedSizeRange: {Min: 1Gi, Max: 64Ti}
  SupportedFsType: {"": {}}
  Capabilities: {persistence: true, exec: true, snapshotDataSource: true, groupSnapshot: true}
  VolumeGroupSnapshotStressTestOptions: {NumPods: 3, NumSnapshots: 10}
