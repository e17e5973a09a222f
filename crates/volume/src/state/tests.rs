//! What apply decides on each command, and the state's stored form.

use std::assert_matches;

use ballast_block::{AlignedBuf, SnapshotId, VolumeId};
use ballast_raft_store::pool::Base;

use super::command::{EndRewriteV1, GrantV1, RewriteV1};
use super::*;
use crate::limits::FLATTEN_RECENT_WRITES_MAX;

fn attach(state: &mut VolumeState, attachment: u64, seen_generation: u64) -> ControlReply {
    attach_under(state, attachment, seen_generation, 0)
}

fn attach_under(
    state: &mut VolumeState,
    attachment: u64,
    seen_generation: u64,
    epoch: u64,
) -> ControlReply {
    let attach = AttachV1 { attachment, node: 1, seen_generation, epoch };
    control(state, VolumeCommand::Attach(attach))
}

fn lease(state: &mut VolumeState, revision: u64, grants: &[(u64, bool, bool)]) {
    let grant = |&(epoch, writes, shared): &_| GrantV1 { epoch, writes, shared };
    let grants = grants.iter().map(grant).collect();
    let reply = control(
        state,
        VolumeCommand::SetLeases(SetLeasesV1 { revision, grants, ..SetLeasesV1::default() }),
    );
    assert!(reply.refusal().is_none());
}

fn origin((attachment, generation, epoch): (u64, u64, u64), request: u64) -> Origin {
    let (attachment, generation) = (AttachmentId(attachment), Generation(generation));
    Origin { attachment, generation, epoch: Epoch::new(epoch), request, ..Origin::default() }
}

fn write_under(state: &mut VolumeState, who: (u64, u64, u64), request: u64) -> Decision {
    let origin = origin(who, request);
    state.decide(&Command::write(origin, 0, one_block()))
}

fn is_written(decision: Decision) -> bool {
    matches!(decision, Decision::Write { .. })
}

fn told(content: Option<SetContentV1>, epoch: u64) -> SetContentCommandV1 {
    SetContentCommandV1 { content, epoch, ends_restore: false }
}

fn control(state: &mut VolumeState, command: VolumeCommand) -> ControlReply {
    match state.decide(&Command::control(command.to_log())) {
        Decision::Nothing(ApplyReply::Control(bytes))
        | Decision::Snapshots { reply: ApplyReply::Control(bytes), .. } => {
            ControlReply::decode(bytes).unwrap()
        }
        other => panic!("{other:?}"),
    }
}

fn write(state: &mut VolumeState, attachment: u64, generation: u64, request: u64) -> Decision {
    let answered_below = request.saturating_sub(4);
    let origin = Origin { answered_below, ..origin((attachment, generation, 0), request) };
    state.decide(&Command::write(origin, 0, one_block()))
}

fn rejected(rejection: Rejection) -> Decision {
    Decision::Nothing(ApplyReply::Rejected(rejection))
}

fn one_block() -> Bytes {
    AlignedBuf::zeroed(4096).freeze()
}

fn set_content(state: &mut VolumeState, epoch: u64, kind: u32, fs_type: &str) -> ControlReply {
    let content = Some(SetContentV1 { kind, fs_type: fs_type.into() });
    control(state, VolumeCommand::SetContent(told(content, epoch)))
}

/// Sets the content to that kind of ext4, and returns the refusal and the resulting kind.
fn set(state: &mut VolumeState, epoch: u64, kind: u32) -> (Option<Refusal>, u32) {
    let reply = set_content(state, epoch, kind, "ext4");
    (reply.refusal(), reply.content.kind)
}

/// The state after a restart, which must encode to the same bytes.
fn reloaded(state: &VolumeState) -> VolumeState {
    let mut again = fresh();
    again.restore(&state.encode()).unwrap();
    assert_eq!(again.encode(), state.encode());
    again
}

fn fresh() -> VolumeState {
    VolumeState::new(&FoundingV1 { name: "v".into(), size: 1 << 20, ..Default::default() })
}

#[test]
fn only_the_newest_generation_writes() {
    let mut state = fresh();
    assert_eq!(write(&mut state, 7, 1, 1), rejected(Rejection::StaleGeneration));
    assert_eq!(attach(&mut state, 7, 0).generation, 1);
    assert_matches!(write(&mut state, 7, 1, 1), Decision::Write { .. });
    assert!(attach(&mut state, 8, 0).refusal().is_some(), "a race lost");
    assert_eq!(attach(&mut state, 8, 1).generation, 2);
    assert_eq!(write(&mut state, 7, 1, 2), rejected(Rejection::StaleGeneration));
    assert_matches!(write(&mut state, 8, 2, 1), Decision::Write { .. });
    assert!(attach(&mut state, 8, 1).refusal().is_none(), "a retry is answered alike");
    let detach = DetachV1 { attachment: 7, generation: 1 };
    control(&mut state, VolumeCommand::Detach(detach));
    assert_eq!(state.writer().map(|writer| writer.attachment.0), Some(8));
    let detach = DetachV1 { attachment: 8, generation: 2 };
    control(&mut state, VolumeCommand::Detach(detach));
    assert_eq!(state.writer().map(|writer| writer.attachment.0), None);
    assert_eq!(write(&mut state, 8, 2, 2), rejected(Rejection::StaleGeneration));
}

#[test]
fn rejections_are_predicted_only_once_the_attachment_was_applied() {
    let mut state = fresh();
    let said = |state: &VolumeState, who| state.certain_rejection(&origin(who, 1));
    assert_eq!(said(&state, (7, 1, 0)), None, "a new leader may not have applied it yet");
    attach(&mut state, 7, 0);
    assert_eq!(said(&state, (7, 1, 0)), None);
    assert!(is_written(write(&mut state, 7, 1, 1)));
    assert_eq!(said(&state, (7, 1, 0)), Some(Rejection::Duplicate));
    attach(&mut state, 8, 1);
    assert_eq!(said(&state, (7, 1, 0)), Some(Rejection::StaleGeneration));
    assert_eq!(said(&state, (8, 2, 0)), None);
}

#[test]
fn a_retry_is_applied_once_also_after_a_restore() {
    let mut state = fresh();
    attach(&mut state, 7, 0);
    for request in [1, 3, 2, 9] {
        assert_matches!(write(&mut state, 7, 1, request), Decision::Write { .. });
    }
    let mut again = reloaded(&state);
    for request in [1, 3, 9, 4] {
        assert_eq!(write(&mut again, 7, 1, request), rejected(Rejection::Duplicate));
    }
    assert_matches!(write(&mut again, 7, 1, 6), Decision::Write { .. });
}

#[test]
fn size_only_grows_and_bounds_writes() {
    let mut state = fresh();
    attach(&mut state, 7, 0);
    assert!(
        control(&mut state, VolumeCommand::Resize(ResizeV1 { size: 4096 })).refusal().is_some()
    );
    let body = Body::Trim { start: 255, count: 2 };
    let command = Command { origin: origin((7, 1, 0), 1), body };
    assert_eq!(state.decide(&command), rejected(Rejection::OutsideVolume));
    control(&mut state, VolumeCommand::Resize(ResizeV1 { size: 2 << 20 }));
    assert_matches!(state.decide(&command), Decision::Trim { .. });
}

#[test]
fn a_new_lease_fences_what_the_old_holder_still_sends() {
    let mut state = fresh();
    lease(&mut state, 1, &[(1, true, false)]);
    assert_eq!(attach(&mut state, 6, 0).refusal(), Some(Refusal::Leased));
    assert_eq!(attach_under(&mut state, 6, 0, 2).refusal(), Some(Refusal::NotLeased));
    assert_eq!(attach_under(&mut state, 7, 0, 1).generation, 1);
    assert!(is_written(write_under(&mut state, (7, 1, 1), 1)));
    assert_eq!(write_under(&mut state, (7, 1, 0), 2), rejected(Rejection::StaleEpoch));

    lease(&mut state, 2, &[(2, true, false)]);
    assert_eq!(write_under(&mut state, (7, 1, 1), 2), rejected(Rejection::StaleEpoch));
    assert_eq!(attach_under(&mut state, 8, 1, 2).generation, 2);
    lease(&mut state, 1, &[(1, true, false)]);
    assert_eq!(attach_under(&mut state, 9, 2, 1).refusal(), Some(Refusal::NotLeased), "came late");
    assert!(is_written(write_under(&mut state, (8, 2, 2), 1)));

    lease(&mut state, 3, &[]);
    assert_eq!(write_under(&mut state, (8, 2, 2), 2), rejected(Rejection::StaleEpoch));
    assert_eq!(attach(&mut state, 10, 2).generation, 3, "nobody leases it any more");
    lease(&mut state, 4, &[(3, false, true)]);
    assert_eq!(write(&mut state, 10, 3, 1), rejected(Rejection::StaleGeneration));
    assert_eq!(
        attach_under(&mut state, 11, 3, 3).refusal(),
        Some(Refusal::NotLeased),
        "it only reads"
    );
}

#[test]
fn holders_of_shared_leases_write_side_by_side() {
    let mut state = fresh();
    lease(&mut state, 1, &[(1, true, true), (2, true, true)]);
    assert_eq!(attach_under(&mut state, 7, 0, 1).generation, 1);
    assert_eq!(attach_under(&mut state, 8, 1, 2).generation, 2);
    for request in [1, 2] {
        assert!(is_written(write_under(&mut state, (7, 1, 1), request)));
        assert!(is_written(write_under(&mut state, (8, 2, 2), request)));
    }
    assert_eq!(attach_under(&mut state, 9, 2, 1).generation, 3, "the first host comes again");
    assert_eq!(write_under(&mut state, (7, 1, 1), 3), rejected(Rejection::StaleGeneration));
    assert!(is_written(write_under(&mut state, (8, 2, 2), 3)));

    let mut again = reloaded(&state);
    assert_eq!(write_under(&mut again, (8, 2, 2), 3), rejected(Rejection::Duplicate));
    lease(&mut again, 2, &[(1, true, true)]);
    assert_eq!(write_under(&mut again, (8, 2, 2), 4), rejected(Rejection::StaleEpoch));
    assert!(is_written(write_under(&mut again, (9, 3, 1), 1)));
}

#[test]
fn the_record_decides_on_formatting() {
    let mut state = fresh();
    let ask = |state: &mut VolumeState, kind, fs_type: &str| set_content(state, 0, kind, fs_type);
    assert!(ask(&mut state, 2, "xfs").refusal().is_none());
    assert!(ask(&mut state, 2, "ext4").refusal().is_none(), "nobody has used it");
    attach(&mut state, 7, 0);
    assert!(is_written(write(&mut state, 7, 1, 1)));
    let reply = ask(&mut state, 3, "ext4");
    assert_eq!(
        (reply.refusal().is_some(), reply.content.kind, &reply.content.fs_type[..]),
        (false, 3, "ext4")
    );
    let reply = ask(&mut state, 2, "ext4");
    assert_eq!(
        (reply.refusal().is_some(), reply.content.kind, reply.ever_written),
        (true, 3, true)
    );
    let again = reloaded(&state);
    assert_eq!(again.content(), (&Content::Filesystem("ext4".into()), true));

    let mut raw = fresh();
    attach(&mut raw, 7, 0);
    assert!(is_written(write(&mut raw, 7, 1, 1)));
    assert!(ask(&mut raw, 2, "ext4").refusal().is_some(), "somebody wrote to it");
}

#[test]
fn a_former_holder_can_not_set_the_content() {
    let mut state = fresh();
    assert_eq!(set(&mut state, 1, 2), (Some(Refusal::NotLeased), 1), "nobody leases it");

    lease(&mut state, 1, &[(1, true, false)]);
    assert_eq!(set(&mut state, 1, 2), (None, 2));
    // Another host takes the lease and restarts formatting; then the first host finishes.
    lease(&mut state, 2, &[(2, true, false)]);
    assert_eq!(set(&mut state, 2, 2), (None, 2));
    assert_eq!(set(&mut state, 1, 3), (Some(Refusal::NotLeased), 2));
    assert_eq!(set(&mut state, 2, 3), (None, 3));
    assert_eq!(set(&mut state, 2, 2), (Some(Refusal::ContentConflict), 3), "it holds data");
    lease(&mut state, 3, &[(3, false, true)]);
    assert_eq!(set(&mut state, 3, 3), (Some(Refusal::NotLeased), 3), "it only reads");
}

/// never-format-data: what another host wrote meanwhile is not formatted.
#[test]
fn a_write_under_another_lease_ends_formatting() {
    let begun = || {
        let mut state = fresh();
        lease(&mut state, 1, &[(1, true, false)]);
        assert_eq!(set(&mut state, 2, 2), (Some(Refusal::NotLeased), 1));
        assert_eq!(set(&mut state, 1, 2), (None, 2));
        assert_eq!(attach_under(&mut state, 7, 0, 1).generation, 1);
        assert!(is_written(write_under(&mut state, (7, 1, 1), 1)));
        lease(&mut state, 2, &[(2, true, false)]);
        reloaded(&state)
    };
    let mut died = begun();
    assert_eq!(write_under(&mut died, (7, 1, 1), 2), rejected(Rejection::StaleEpoch));
    assert_eq!(set(&mut died, 2, 2), (None, 2), "who began it is out");
    assert_eq!(set(&mut died, 2, 3), (None, 3));

    let mut used = begun();
    assert_eq!(attach_under(&mut used, 8, 1, 2).generation, 2);
    assert!(is_written(write_under(&mut used, (8, 2, 2), 1)));
    lease(&mut used, 3, &[(3, true, false)]);
    assert_eq!(
        set(&mut used, 3, 2),
        (Some(Refusal::ContentConflict), 4),
        "it holds what host 2 wrote"
    );
    assert_eq!(set(&mut used, 0, 2), (Some(Refusal::ContentConflict), 4));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The golden files are frozen: a changed encoding needs a new version.
#[test]
fn states_of_each_version_stay_as_they_are() {
    let mut state = fresh();
    lease(&mut state, 1, &[(5, true, true), (6, false, true)]);
    attach_under(&mut state, 7, 0, 5);
    assert_eq!(include_str!("../golden/state-v2.txt").trim(), hex(&state.encode()));
    set(&mut state, 5, 2);
    assert!(is_written(write_under(&mut state, (7, 1, 5), 1)));
    assert_eq!(include_str!("../golden/state-v3.txt").trim(), hex(&state.encode()));
}

#[test]
fn a_state_of_an_unknown_version_is_refused() {
    for version in [1, STATE_VERSION + 1] {
        let state = StateV1 { version, ..StateV1::decode(fresh().encode()).unwrap() };
        assert!(fresh().restore(&state.encode_to_vec()).is_err());
    }
}

#[test]
fn an_unknown_command_or_content_halts_and_changes_nothing() {
    let content = Some(SetContentV1 { kind: 99, fs_type: String::new() });
    let unknown_content = VolumeCommand::SetContent(told(content, 0));
    let empty_field_15 = Bytes::from_static(&[15 << 3 | 2, 0]);
    for command in [empty_field_15, unknown_content.to_log()] {
        let mut state = fresh();
        assert_matches!(state.decide(&Command::control(command)), Decision::Halt(_));
        assert_eq!(state.encode(), fresh().encode());
    }
}

fn snapshot(number: u8) -> SnapshotId {
    SnapshotId::from_bytes([number; 16])
}

fn set_snapshots(
    state: &mut VolumeState,
    revision: u64,
    ids: [&[u8]; 2],
    end: bool,
) -> SnapshotChange {
    let [cut, delete] = ids.map(|all| all.iter().copied().map(snapshot).collect::<Vec<_>>());
    let command = VolumeCommand::SetSnapshots(SetSnapshotsV1::new(revision, &cut, &delete, end));
    match state.decide(&Command::control(command.to_log())) {
        Decision::Snapshots { change, .. } => change,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_snapshot_is_cut_once_and_never_again_by_an_older_revision() {
    let mut state = fresh();
    attach(&mut state, 7, 0);
    write(&mut state, 7, 1, 1);
    assert_eq!(set_snapshots(&mut state, 1, [&[1], &[]], false).cut, [snapshot(1)]);
    write(&mut state, 7, 1, 2);
    assert_eq!(set_snapshots(&mut state, 2, [&[1, 2], &[]], false).cut, [snapshot(2)]);
    let cuts: Vec<_> = state.snapshots().iter().map(|(_, cut)| cut.sequence.0).collect();
    assert_eq!(cuts, [1, 2]);
    assert_eq!(set_snapshots(&mut state, 4, [&[], &[1, 9]], false).delete, [snapshot(1)]);
    assert_eq!(set_snapshots(&mut state, 3, [&[1], &[]], false), SnapshotChange::default());
    assert_eq!((state.snapshots().revision(), state.snapshots().get(snapshot(1))), (4, None));
}

#[test]
fn the_end_comes_after_the_cuts_of_its_entry_and_fences_every_writer() {
    let mut state = fresh();
    attach(&mut state, 7, 0);
    write(&mut state, 7, 1, 1);
    let change = set_snapshots(&mut state, 2, [&[1], &[]], true);
    assert_eq!((change.cut, change.end), (vec![snapshot(1)], Some(Sequence(2))));
    assert_eq!(write(&mut state, 7, 1, 2), rejected(Rejection::StaleGeneration));
    assert!(attach(&mut state, 8, 1).refusal().is_some());
    assert_eq!(set_snapshots(&mut state, 3, [&[2], &[]], true), SnapshotChange::default());

    assert_eq!(hex(&state.encode()), include_str!("../golden/state-v4.txt").trim());
    let again = reloaded(&state);
    assert_eq!(again.snapshots(), state.snapshots());
}

#[test]
fn a_clone_is_born_written_with_its_content_and_is_never_formatted() {
    let (volume, snapshot) = (VolumeId::default(), snapshot(1));
    let base = Some(Base { volume, snapshot, blocks: 1 });
    let ext4 = || "ext4".to_owned();
    for (base, held, born) in [
        (base, Content::Filesystem(ext4()), (Content::Filesystem(ext4()), true)),
        (base, Content::Formatting(ext4()), (Content::Raw, true)),
        (base, Content::Blank, (Content::Blank, true)),
        (None, Content::Formatting(ext4()), (Content::Blank, false)),
    ] {
        let content = Some(SetContentV1::of(&held));
        let bytes = FoundingV1 { name: "v".into(), size: 4096, content, is_encrypted: false }
            .encode_to_vec()
            .into();
        let (replica, group_id) = Default::default();
        let descriptor = ReplicaDescriptor { replica, group_id, volume, bytes, base };
        let (_, mut state) = VolumeState::of(&descriptor).unwrap();
        state.restore(&[]).unwrap();
        assert_eq!(state.content(), (&born.0, born.1));
        let formats = state.set_content(Content::Formatting(ext4()), Author::Administrator, false);
        assert_eq!(formats.is_ok(), base.is_none(), "{held:?}");
    }
}

/// Asks for rewrite `number` under `revision`: a rollback to that snapshot, or else a flatten.
fn ask(state: &mut VolumeState, revision: u64, number: u64, to: Option<u8>) {
    let back_to = to.map(|to| snapshot(to).as_bytes().into());
    let rewrite = Some(RewriteV1 { number, back_to, skip_damaged: false });
    let command = SetSnapshotsV1 { rewrite, ..SetSnapshotsV1::new(revision, &[], &[], false) };
    control(state, VolumeCommand::SetSnapshots(command));
}

fn end_rewrite(state: &mut VolumeState, number: u64) {
    let end = VolumeCommand::EndRewrite(EndRewriteV1 { number });
    state.decide(&Command::control(end.to_log()));
}

/// The running rewrite's write of one block, which is looked up now.
fn own_write(state: &VolumeState, block: u64) -> Command {
    let origin = state.rewrites().origin(state.rewrites().running().expect("one runs"));
    Command::write(origin, block, one_block())
}

/// A volume with a writer, one write, and snapshots 1 and 2.
fn written(planted: Option<PlantedBug>) -> VolumeState {
    let mut state = VolumeState { planted, ..fresh() };
    attach(&mut state, 7, 0);
    write(&mut state, 7, 1, 1);
    set_snapshots(&mut state, 1, [&[1, 2], &[]], false);
    state
}

/// Checks that `holds` is true, and false with the bug.
#[track_caller]
fn holds_without(bug: PlantedBug, holds: impl Fn(VolumeState) -> bool) {
    assert_eq!([None, Some(bug)].map(|planted| holds(written(planted))), [true, false]);
}

#[test]
fn no_host_writes_while_a_volume_is_rolled_back() {
    holds_without(PlantedBug::ServedHalfWay, |mut state| {
        ask(&mut state, 2, 2, Some(1));
        assert!(!is_written(write(&mut state, 7, 1, 2)), "its writer is fenced");
        let attach_now =
            |state: &mut VolumeState| (0..4).any(|seen| attach(state, 8, seen).refusal().is_none());
        let is_closed = !attach_now(&mut state);
        end_rewrite(&mut state, 2);
        is_closed && attach_now(&mut state)
    });
}

#[test]
fn the_snapshot_of_a_replaced_rollback_is_deleted_by_the_same_command() {
    let mut state = written(None);
    ask(&mut state, 2, 2, Some(1));
    let back_to = Some(snapshot(2).as_bytes().into());
    let rewrite = Some(RewriteV1 { number: 3, back_to, skip_damaged: false });
    let both = SetSnapshotsV1 { rewrite, ..SetSnapshotsV1::new(4, &[], &[snapshot(1)], false) };
    control(&mut state, VolumeCommand::SetSnapshots(both));
    assert!(state.snapshots().get(snapshot(1)).is_none());
    assert_eq!(state.rewrites().rolling_back_to(), Some(snapshot(2)));
}

#[test]
fn a_replaced_rollback_writes_nothing_more() {
    holds_without(PlantedBug::ReplacedRewriteGoesOn, |mut state| {
        ask(&mut state, 2, 2, Some(1));
        let late = own_write(&state, 0);
        assert!(is_written(state.decide(&late)));
        ask(&mut state, 3, 3, Some(2));
        end_rewrite(&mut state, 2);
        assert_eq!(state.rewrites().rolling_back_to(), Some(snapshot(2)));
        !is_written(state.decide(&late))
    });
}

#[test]
fn a_rollback_that_is_asked_for_again_after_its_end_does_not_begin_again() {
    holds_without(PlantedBug::RolledBackTwice, |mut state| {
        ask(&mut state, 2, 2, Some(1));
        end_rewrite(&mut state, 2);
        ask(&mut state, 3, 2, Some(1));
        state.rewrites().running().is_none()
    });
}

#[test]
fn a_copy_is_not_applied_over_what_a_host_wrote_since_its_look_up() {
    holds_without(PlantedBug::CopyOverHost, |mut state| {
        ask(&mut state, 2, 2, None);
        let [overtaken, beside] = [0, 1].map(|block| own_write(&state, block));
        assert!(is_written(write(&mut state, 7, 1, 2)), "hosts go on");
        let mut restarted = VolumeState { planted: state.planted, ..fresh() };
        restarted.restore(&state.encode()).unwrap();
        assert!(is_written(restarted.decide(&beside)));
        !is_written(restarted.decide(&overtaken))
    });
}

#[test]
fn a_copy_that_is_older_than_all_remembered_writes_is_not_applied() {
    let mut state = written(None);
    ask(&mut state, 2, 2, None);
    let old = own_write(&state, 1);
    for request in 0..=FLATTEN_RECENT_WRITES_MAX as u64 {
        assert!(is_written(write(&mut state, 7, 1, 2 + request)));
    }
    assert!(!is_written(state.decide(&old)));
    assert!(is_written(state.decide(&own_write(&state, 1))));
}

#[test]
fn state_v5_is_frozen() {
    let mut state = written(None);
    ask(&mut state, 2, 2, Some(1));
    end_rewrite(&mut state, 2);
    ask(&mut state, 3, 3, None);
    assert_eq!(include_str!("../golden/state-v5.txt").trim(), hex(&state.encode()));
}

#[test]
fn joined_writes_are_decided_as_if_each_had_its_own_entry() {
    let write = |&(generation, request, block): &(u64, u64, u64)| {
        Command::write(origin((7, generation, 0), request), block, one_block())
    };
    let current = [(1, 2, 0), (1, 1, 0), (1, 2, 5), (1, 3, 256), (1, 4, 255)];
    let (mut together, mut apart) = (fresh(), fresh());
    for state in [&mut together, &mut apart] {
        attach_under(state, 7, 0, 0);
    }
    let mut decide = |writes: &[(u64, u64, u64)]| {
        let writes: Vec<_> = writes.iter().map(write).collect();
        writes.iter().for_each(|write| drop(apart.decide(write)));
        let decision = together.decide(&Command::join(&writes, &Default::default()));
        assert_eq!(together.encode(), apart.encode());
        decision
    };
    let [first, second, third] = [1, 2, 3].map(|number| Ok(Sequence(number)));
    let results =
        vec![first, second, Err(Rejection::Duplicate), Err(Rejection::OutsideVolume), third];
    assert_eq!(decide(&current), Decision::Joined(results));
    let fenced = vec![Err(Rejection::StaleGeneration); 2];
    assert_eq!(decide(&[(0, 5, 0), (0, 6, 1)]), Decision::Joined(fenced));
}

fn add_key(state: &mut VolumeState) {
    let command = crate::state::keys::tests::change(state.keys(), 1, true);
    control(state, VolumeCommand::SetKeys(command));
}

fn write_with_key(state: &mut VolumeState, request: u64, key: u32) -> Decision {
    let origin = Origin { key, ..origin((7, 1, 0), request) };
    state.decide(&Command::write(origin, 0, one_block()))
}

#[test]
fn only_a_write_under_the_newest_key_is_applied_and_a_refused_one_may_come_again() {
    let founding = FoundingV1 { size: 1 << 20, is_encrypted: true, ..Default::default() };
    let mut state = VolumeState::new(&founding);
    attach(&mut state, 7, 0);
    assert_eq!(write_with_key(&mut state, 1, 0), rejected(Rejection::StaleKey));
    add_key(&mut state);
    assert_eq!(state.rewrites().running(), None, "it has no plain block");
    assert!(is_written(write_with_key(&mut state, 1, 1)));
    add_key(&mut state);
    assert_eq!(write_with_key(&mut state, 1, 1), rejected(Rejection::Duplicate));
    assert_eq!(write_with_key(&mut state, 2, 1), rejected(Rejection::StaleKey));
    assert!(is_written(write_with_key(&mut state, 2, 2)));
}

#[test]
fn a_rekey_gives_way_and_its_earlier_copies_do_not_count_when_it_goes_on() {
    let mut state = written(None);
    add_key(&mut state);
    let copy = |state: &VolumeState| {
        let command = own_write(state, 5);
        Command { origin: Origin { key: 1, ..command.origin }, ..command }
    };
    let (first, late) = (state.rewrites().running().unwrap(), copy(&state));
    ask(&mut state, 9, 9, None);
    end_rewrite(&mut state, first.number);
    end_rewrite(&mut state, 9);
    let mut restored = reloaded(&state);
    let second = restored.rewrites().running().unwrap();
    assert_eq!((second.goal, restored.rewrites().ended()), (first.goal, 9));
    assert!(!is_written(restored.decide(&late)));
    assert!(is_written(restored.decide(&copy(&restored))));
    end_rewrite(&mut restored, second.number);
    assert!(restored.rewrites().running().is_none() && !restored.keys().has_old_blocks());
}

#[test]
fn only_its_jobs_lease_declares_a_volume_restored() {
    let mut state = fresh();
    lease(&mut state, 1, &[(5, true, false)]);
    attach_under(&mut state, 7, 0, 5);
    assert!(is_written(write_under(&mut state, (7, 1, 5), 1)));
    for epoch in [4, 5] {
        let content = Some(SetContentV1 { kind: 3, fs_type: "xfs".into() });
        let said = SetContentCommandV1 { content, epoch, ends_restore: true };
        control(&mut state, VolumeCommand::SetContent(said));
        let again = reloaded(&state);
        let is_xfs = again.content().0 == &Content::Filesystem("xfs".into());
        assert_eq!((again.is_restored(), is_xfs), (epoch == 5, epoch == 5));
    }
    assert_eq!(StateV1::decode(state.encode()).unwrap().version, 5);
}
