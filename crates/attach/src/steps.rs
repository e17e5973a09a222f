//! Named points between two steps of a call, at which tests stop the process.
//!
//! For tests only: with [`STOP_AT`] in its environment the process stops itself (SIGSTOP) when it
//! gets to one of the points named there, once at each. The test then kills it, or a server, and
//! lets it go on. Without the variable a point costs one comparison. Tests walk through
//! [`Step::ALL`], so a new point is tried without being listed anywhere else.

use std::collections::BTreeSet;
use std::sync::{LazyLock, Mutex, PoisonError};

use nix::sys::signal::{Signal, raise};

/// Names of points as `Debug` prints them, separated by commas.
pub const STOP_AT: &str = "BALLAST_CSI_TEST_STOP_AT";

/// Any value fakes a kernel that sends past TLS.
pub const SEND_PAST_TLS: &str = "BALLAST_CSI_TEST_SEND_PAST_TLS";

/// Any value fakes a kernel that has TLS, but not its cipher.
pub const LACK_CIPHER: &str = "BALLAST_CSI_TEST_LACK_CIPHER";

/// The calls that have points in them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Create,
    ControllerPublish,
    /// NodeStageVolume, of a volume that was never used.
    Stage,
    Publish,
    /// ControllerExpandVolume, to more than the volume has.
    ControllerExpand,
    /// NodeExpandVolume, of a volume that is published.
    NodeExpand,
    CreateSnapshot,
    DeleteSnapshot,
    Unpublish,
    Unstage,
    ControllerUnpublish,
    Delete,
}

macro_rules! steps {
    ($($call:ident: $($(#[$doc:meta])* $step:ident,)*;)*) => {
        /// A point: what has just been done.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Step {
            $($($(#[$doc])* $step,)*)*
        }

        impl Step {
            /// All of them, in the order in which a volume reaches them.
            pub const ALL: &[(Call, Step)] = &[$($((Call::$call, Step::$step),)*)*];
        }
    };
}

steps! {
    Create:
        /// The cluster has the volume.
        VolumeCreated,;
    ControllerPublish:
        LeaseTaken,;
    Stage:
        /// The record's temporary file is written but not yet renamed.
        RecordHalfWritten,
        RecordWritten,
        LinkStarted,
        /// The link serves the volume.
        LinkMounted,
        /// losetup was started.
        LoopStarted,
        /// The connections for the kernel are recorded.
        ConnectionKept,
        /// The kernel has the connections.
        KernelConnected,
        /// The volume is a device.
        Attached,
        /// The volume's record says that it is being formatted.
        FormattingNoted,
        /// mkfs was started.
        MakeStarted,
        Made,
        /// The volume's record says what it holds.
        ContentNoted,
        /// e2fsck was started.
        CheckStarted,
        /// The file system is as it should be.
        Checked,
        /// mount was started.
        MountStarted,
        Mounted,;
    Publish:
        /// The record names the target.
        TargetNoted,
        TargetMade,
        /// The target shows the volume.
        Bound,;
    ControllerExpand:
        /// The cluster has the volume's new size, and takes writes up to there.
        VolumeGrown,;
    NodeExpand:
        /// The link was signalled to reread the size.
        LinkTold,
        /// The link's file has the new size.
        LinkGrown,
        /// losetup was started to refresh the loop device's size.
        LoopGrowthStarted,
        /// The kernel was told the new size.
        SizeTold,
        /// The device has the new size.
        DeviceGrown,
        /// resize2fs or xfs_growfs was started.
        GrowthStarted,
        /// The file system has the new size.
        FileSystemGrown,;
    CreateSnapshot:
        /// The cluster has the snapshot, and it is ready.
        SnapshotCreated,;
    DeleteSnapshot:
        SnapshotDeleted,;
    Unpublish:
        /// The target shows the volume no longer.
        Unbound,
        TargetRemoved,
        /// The record does not name it.
        TargetUnlisted,;
    Unstage:
        Unmounted,
        LoopRemoved,
        LinkUnmounted,
        LinkEnded,
        /// The kernel has let go of the connections.
        KernelDisconnected,
        /// Nothing of the attachment is left.
        Detached,
        RecordRemoved,;
    ControllerUnpublish:
        /// The lease is given back.
        LeaseReleased,;
    Delete:
        VolumeDeleted,;
}

/// The steps reached only with the kernel's NBD client.
pub const OF_KERNEL: &[Step] =
    &[Step::ConnectionKept, Step::KernelConnected, Step::SizeTold, Step::KernelDisconnected];

static TO_COME: LazyLock<Mutex<BTreeSet<String>>> = LazyLock::new(|| {
    let names = std::env::var(STOP_AT).unwrap_or_default();
    Mutex::new(names.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect())
});

/// Stops the process here, if a test wants it to.
pub fn reached(step: Step) {
    let mut to_come = TO_COME.lock().unwrap_or_else(PoisonError::into_inner);
    if to_come.is_empty() || !to_come.remove(&format!("{step:?}")) {
        return;
    }
    drop(to_come);
    // `raise` signals this thread, so it stops right here; the other threads stop with it.
    if let Err(error) = raise(Signal::SIGSTOP) {
        tracing::error!(%error, ?step, "cannot stop the process for its test");
    }
}

/// Whether a test wants the kernel that this variable names. Never in a release build.
pub(crate) fn fakes(variable: &str) -> bool {
    cfg!(debug_assertions) && std::env::var_os(variable).is_some()
}

/// A tool was started.
pub fn reached_start_of(program: &str, arguments: &[&str]) {
    match program {
        "losetup" if arguments.contains(&"--set-capacity") => reached(Step::LoopGrowthStarted),
        "losetup" => reached(Step::LoopStarted),
        "mkfs.ext4" | "mkfs.xfs" => reached(Step::MakeStarted),
        "e2fsck" => reached(Step::CheckStarted),
        "mount" => reached(Step::MountStarted),
        "resize2fs" | "xfs_growfs" => reached(Step::GrowthStarted),
        _ => {}
    }
}
