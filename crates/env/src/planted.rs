//! Bugs planted on purpose, to prove that the simulator finds them.
//!
//! Only the simulator ever enables one, and `tidy` checks that. Without debug assertions
//! [`crate::Env::is_planted`] is a constant `false`, so a release build has none of their code.

use crate::knobs::Knob;

/// A bug that one line of production code could contain. docs/internals/simulator.md lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlantedBug {
    /// Entries count as durable when they are queued, before they are on the disk.
    EarlyAck,
    /// A replica that believes it is the leader serves reads without checking (hazard
    /// **stale-lease-read**).
    SkippedReadGate,
    /// The cleaner frees a block that the map still points to (hazard **segment-reuse**).
    LiveBlockFreed,
    /// The collector of leaked blocks frees the payload of entries that are not applied yet.
    CollectorSkipsLog,
    /// A map that has lost a version of a block shows an older one as certain.
    OlderVersionForLost,
    /// A checkpoint does not wait for what it covers to be durable (hazard **apply-before-flush**).
    EarlyCheckpoint,
    /// A volume's formatting state is not tied to a holder, so formatting may restart even though
    /// another host has written in the meantime.
    LooseFormatting,
    /// Lease epochs restart with each volume, even when it reuses the name of a deleted volume.
    EpochsAnew,
    /// A suspect, which may have lost entries, never grants a vote (hazard **lost-log-tail**).
    IdleSuspects,
    /// A replica is freed as soon as its successor is made (hazard **early-free**).
    EarlyFree,
    /// A suspect is cleared by a commit of an older term.
    EarlyClear,
    /// A checkpoint does not record how far an installed resync has moved into the map.
    InstallAnew,
    /// A resync carries only the newest version of each block (hazard **resync-without-history**).
    OnlyNewestVersions,
    /// A resync carries versions that are newer than the offered pin.
    VersionsBeyondPin,
    /// A resync's map learns of the offered snapshots only at the install, after their versions.
    SnapshotsAfterVersions,
    /// The pin of a resync does not hold the snapshots that it offers.
    PinWithoutSnapshots,
    /// A volume takes a change of its snapshots whatever its revision, so a leader with an old copy
    /// of the cluster's state cuts a deleted snapshot again.
    StaleCut,
    /// A clone's replica is made before a checkpoint has its base (hazard **missing-base**).
    CloneBeforeCheckpoint,
    /// A pool frees a deleted snapshot although a clone on it has yet to learn of its flatten.
    BaseNotHeld,
    /// A read that the disk never answers goes unnoticed.
    HungReadUnnoticed,
    /// A snapshot that its user deletes is dropped although clones rest on it.
    BaseDeleted,
    /// A clone's trim leaves no tombstone where the clone has written nothing.
    TrimShowsBase,
    /// A clone's replica takes a base that is not on its pool for an empty one.
    MissingBaseIsEmpty,
    /// Hosts attach and read while their volume is being rolled back.
    ServedHalfWay,
    /// A rollback leaves the blocks that were written over a hole of its snapshot.
    NewBlocksStay,
    /// A write of a rollback is applied although another one has taken its place.
    ReplacedRewriteGoesOn,
    /// A rollback begins anew whenever the cluster group names it.
    RolledBackTwice,
    /// A flatten's copy is applied although a host has written those blocks since the look-up.
    CopyOverHost,
    /// Snapshots from before a flatten no longer read the base.
    OlderSnapshotsFlattened,
    /// A leader switches to new replicas without the cluster group's approval.
    SwitchUnapproved,
    /// A leader switches to new replicas that have not caught up.
    SwitchBeforeFilled,
    /// A leader chooses members by a copy of the cluster's state from before the last switch
    /// (hazard **stale-switch**).
    MembersByOldState,
    /// A replica that leaves is freed as soon as the switch is approved (hazard **early-free**).
    DropBeforeReport,
    /// A node whose replica has moved away refuses NVMe paths, also a host's last one.
    PathNeedsReplica,
    /// A fenced NVMe path attaches again, and runs its writes under the new generation.
    PathReopened,
    /// A slow NVMe command is answered with a path error, and goes on.
    PathErrorAfterStart,
    /// Only events open a standby NVMe path.
    NobodyPolls,
    /// An NVMe path is optimized as soon as it opens (hazard **two-open-paths**).
    OpensOptimized,
    /// A sole writer reads under the leader lease what it is still writing.
    OwnWriteIgnored,
    /// Sleeping volumes that lose their leader all wait equally long (hazard **election-storm**).
    WakeTogether,
    /// A leader counts itself as in sync whatever its disk has flushed.
    LeaderTrustsItsDisk,
    /// A follower counts as in sync if it lacks few entries, however old they are.
    NearIsInSync,
    /// Balancing moves a replica although its new pool is then the fuller one.
    BalanceOvershoots,
    /// The cluster group's only voter starts without asking whether the cluster has gone on.
    SoleVoterAsksNobody,
    /// A replica follows a leader that lacks what it has committed.
    ForkUnnoticed,
    /// An offer of a resync does not say where the terms began.
    OfferWithoutTerms,
    /// Replicas do not compare the ids of their terms.
    TermIdsIgnored,
    /// A replica drops its damaged last write once a majority lacks it.
    MajorityEndsDoubt,
    /// A volume keeps its leases after it may have lost acknowledged writes.
    LeasesOutliveRewind,
    /// A leaving node is removed while it still votes in the cluster group.
    VoterRemoved,
    /// A learner of the cluster group gets a vote although it has not caught up.
    PromotedBehind,
    /// A disk counts as empty if both its ends are, so a pool without superblocks is formatted.
    SegmentsUnchecked,
    /// A node calls itself caught up as soon as its pool is accepted.
    ReadyBeforeInSync,
    /// Followers append without taking turns.
    NoTurnOnFollowers,
    /// A leader's write keeps its turn until it is committed.
    TurnUntilCommit,
    /// An unaligned write has a turn while it reads its edges.
    TurnOverEdgeRead,
    /// The turn of a write that is never appended does not end.
    TurnLostWithFuture,
    /// A replica that was idle is served first until it has had as much as the others.
    CreditWhileIdle,
    /// A leader does not wait for a follower on a crowded pool.
    FollowerOutrun,
    /// Writes that share an entry all count as its first request.
    JoinedAsOneRequest,
    /// The node that a hello names is not compared with the peer's certificate.
    AnyNodesCertificate,
    /// A host with a certificate opens an export under another host's lease.
    AnyHostsLease,
    /// An NVMe Connect ends the host's older association before its queue is authenticated.
    SupersededByStranger,
    /// The leader of an encrypted volume logs a host's bytes as they are.
    WrittenPlain,
    /// Apply takes a write under a data key that is no longer the newest.
    StaleKeyTaken,
    /// Each connection of a lease has the whole limit.
    LimitPerConnection,
    /// A connection that waits for its limit keeps the memory of commands that are answered.
    ThrottledHoldsMemory,
    /// The time in the trash is measured by the wall clock.
    TrashExpiresByDate,
    /// Replicas are dropped for a goal without verifying the volume.
    ReducedUnverified,
    /// A replica answers a reader without the leader's word that the lease is in force.
    LeaderNotAsked,
    /// A read counts on a question to the leader that was sent before the read arrived.
    ReadJoinsEarlierCall,
    /// A replica answers a reader although it has not applied the lease, or is being resynced.
    AnyReplicaAnswers,
    /// A list of changed blocks leaves out those that were trimmed.
    TrimsUnlisted,
    /// Blocks that a map has lost pass as unchanged.
    LostIsUnchanged,
    /// Changes are listed since a snapshot that a recovery has had cut a second time.
    SecondCutTrusted,
    /// A restore ends well although its volume was recovered meanwhile.
    RecoveredRestoreEnds,
    /// A schedule fires once for each time that it has missed.
    MissedTimesAllFire,
    /// The cuts of a group are asked for before all its volumes hold.
    CutBeforeAllHold,
    /// A hold lets trims pass.
    TrimsPassHold,
    /// A leader confirms a cut that another leader has made.
    OtherTermConfirms,
    /// A leader confirms a cut although its hold had expired.
    ExpiredHoldConfirms,
    /// A standby that is promoted by force keeps a backup that is half written.
    PromotedHalfWay,
    /// A volume that begins to follow keeps what it has changed since its last backup.
    LocalChangesKept,
    /// A node starts its volumes although their cluster is not migrated yet.
    ServedBeforeMigration,
    /// An erasure begins while replaced versions still count as live (hazard **plain-remains**).
    ErasedBeforeMerge,
}

/// What the simulator changes in the product. Only it overrides these.
pub trait Planted {
    /// The bug that the code must behave as if it had.
    fn planted(&self) -> Option<PlantedBug> {
        None
    }

    /// The value that replaces the usual one of `knob`.
    fn turned(&self, knob: Knob) -> Option<u64> {
        let _ = knob;
        None
    }
}
