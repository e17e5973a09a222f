//! The numbers of enums in the replicated form. None is ever changed or used again.

use prost::Enumeration;

use crate::records;

/// A number that no reader of this version knows.
#[derive(Clone, Copy, Debug)]
pub struct UnknownNumber;

macro_rules! numbers {
    ($name:ident for $plain:ty { $($variant:ident = $number:literal),* $(,)? }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
        #[repr(i32)]
        pub enum $name {
            Unknown = 0,
            $($variant = $number),*
        }

        impl From<$plain> for $name {
            fn from(value: $plain) -> Self {
                match value {
                    $(<$plain>::$variant => $name::$variant),*
                }
            }
        }

        impl TryFrom<$name> for $plain {
            type Error = UnknownNumber;

            fn try_from(number: $name) -> Result<Self, UnknownNumber> {
                match number {
                    $name::Unknown => Err(UnknownNumber),
                    $($name::$variant => Ok(<$plain>::$variant)),*
                }
            }
        }
    };
}

numbers!(NodeStateNumber for records::NodeState { Registered = 1, Active = 2 });
numbers!(DutyNumber for crate::roster::Duty {
    Serving = 1, Cordoned = 2, Leaving = 3, Draining = 4,
});
numbers!(PoolStateNumber for records::PoolState { Ok = 1, Failed = 2, Lost = 3 });
numbers!(VolumePhaseNumber for records::VolumePhase { Creating = 1, Ready = 2, Deleting = 3 });
numbers!(ReplicaStateNumber for records::ReplicaState {
    Creating = 1, Ready = 2, Lost = 3, Removing = 4, Removed = 5,
});
numbers!(LeaseModeNumber for records::LeaseMode {
    SingleNodeWriter = 1, SingleNodeMultiWriter = 2, SingleNodePublisher = 3, Readers = 4,
    Writers = 5,
});
numbers!(RefusalCodeNumber for crate::error::RefusalCode {
    InvalidArgument = 1, NotFound = 2, AlreadyExists = 3, FailedPrecondition = 4,
    ResourceExhausted = 5, Aborted = 6, OutOfRange = 7,
});
numbers!(SnapshotPhaseNumber for crate::snapshots::SnapshotPhase {
    Cutting = 1, Ready = 2, Deleting = 3, Lost = 4,
});
numbers!(RollbackPhaseNumber for crate::snapshots::RollbackPhase {
    Running = 1, Done = 2, Abandoned = 3,
});
numbers!(StageNumber for crate::changes::Stage {
    Filling = 1, MovingClones = 2, Switching = 3, Cancelled = 4,
});
numbers!(CauseNumber for crate::changes::Cause {
    Asked = 1, PoolLost = 2, NoSpace = 3, NotNeeded = 4, Silent = 5, Recovered = 6,
    NotCreated = 7,
});
numbers!(MotiveNumber for crate::changes::Motive {
    Asked = 1, Repair = 2, Drain = 3, Spread = 4, Balance = 5, Goal = 6,
});
numbers!(ListingNumber for crate::snapshots::Listing { Listed = 1, Hidden = 2, Deleted = 3 });
numbers!(ClassNumber for ballast_block::DiskClass { Nvme = 1, Ssd = 2, Hdd = 3 });
numbers!(ConditionNumber for crate::disks::Condition { Sound = 1, Slow = 2, Failing = 3 });
numbers!(AttributeNumber for ballast_block::attributes::Attribute {
    Iops = 1, IopsPerGib = 2, Throughput = 3, ThroughputPerTib = 4, Burst = 5, BurstSeconds = 6,
    KeepDeleted = 7,
});
