//! Whole random runs through the `simulate` program: fixed seeds pass, and seeds replay.

use crate::program::{passes, simulate};

#[test]
fn a_seed_replays_exactly() {
    let (once, again) = (passes("--seed=1"), passes("--seed=1"));
    assert!(once.contains("hash"), "{once}");
    assert_eq!(once, again, "two runs of one seed differ");
}

#[test]
fn a_failing_seed_prints_a_command_that_fails_the_same_way() {
    let options = "--plant=early-ack --faults=power-loss-after-answer --every=700 --steps=300";
    let (good, said) = simulate(&format!("--seeds=1..50 --until-failure {options}"));
    assert!(!good, "{said}");
    let replay = said.lines().find_map(|line| line.strip_prefix("replay: simulate "));
    let (good, again) = simulate(replay.expect(&said));
    assert!(!good && again.contains("FAILED hash") && said.contains(&again), "{said}\n{again}");
}

#[test]
fn seeds_0_to_3() {
    passes("--seeds=0..4");
}

#[test]
fn seeds_4_to_6() {
    passes("--seeds=4..7");
}

#[test]
fn nvme_seeds_0_to_1() {
    passes("--nvme --seeds=0..2");
}

#[test]
fn seeds_0_to_1_with_moves() {
    passes("--moves --seeds=0..2");
}

mod long {
    use crate::program::{passes, simulate};

    #[test]
    fn a_run_that_never_reaches_its_mark_fails() {
        let (good, said) = simulate("--seed=1 --steps=10 --faults=slow-link --reach=pool-failed");
        assert!(!good && said.contains("did not reach [PoolFailed]"), "{said}");
    }

    #[test]
    fn seeds_10_to_14() {
        passes("--seeds=10..15");
    }

    #[test]
    fn seeds_15_to_19() {
        passes("--seeds=15..20");
    }

    #[test]
    fn seeds_20_to_24() {
        passes("--seeds=20..25");
    }

    #[test]
    fn seeds_25_to_29() {
        passes("--seeds=25..30");
    }

    #[test]
    fn seeds_30_to_34() {
        passes("--seeds=30..35");
    }

    #[test]
    fn seeds_35_to_39() {
        passes("--seeds=35..40");
    }

    #[test]
    fn seeds_40_to_44() {
        passes("--seeds=40..45");
    }

    #[test]
    fn seeds_45_to_49() {
        passes("--seeds=45..50");
    }

    #[test]
    fn nvme_seeds_2_to_4() {
        passes("--nvme --seeds=2..5");
    }

    #[test]
    fn nvme_seeds_5_to_7() {
        passes("--nvme --seeds=5..8");
    }

    #[test]
    fn nvme_seeds_8_to_10() {
        passes("--nvme --seeds=8..11");
    }

    /// A full pool has no space for what a map has lost, beside the blocks that only that map knew.
    #[test]
    fn maps_rot_on_full_pools() {
        let faults = "--faults=rot-on-several,kill-soon,power-loss-of-all,forget-writes";
        passes(&format!("--seed=500053 --every=700 {faults}"));
    }

    /// A follower may be offered a resync to an entry that its log already has.
    #[test]
    fn resyncs_are_offered_late() {
        passes(
            "--seed=7022 --steps=1500 --every=700 --faults=rot,isolate-from-nodes,checkpoint-and-crash",
        );
    }

    /// A pool may be left idle before it could sweep what a lost map had referred to.
    #[test]
    fn pools_fall_idle_before_their_sweep() {
        passes("--seed=10 --faults=rot-on-several");
    }

    #[test]
    fn seeds_7_to_9() {
        passes("--seeds=7..10");
    }
}
