//! The record that a restore has filled a volume.

use super::*;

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
        let mut again = fresh();
        again.restore(&state.encode()).unwrap();
        let is_xfs = again.content().0 == &Content::Filesystem("xfs".into());
        assert_eq!((again.is_restored(), is_xfs), (epoch == 5, epoch == 5));
    }
    assert_eq!(StateV1::decode(state.encode()).unwrap().version, 5);
}
