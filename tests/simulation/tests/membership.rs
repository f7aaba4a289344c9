//! Joins, promotions, demotions, leaves and root rotations under faults.

use std::collections::BTreeSet;

use simulation::{
    membership::{Mutant, run},
    rotation,
};

const SEEDS: u64 = 500;

#[test]
fn membership_changes_converge_without_losing_state() {
    let mut executed = BTreeSet::new();
    for seed in 0..SEEDS {
        executed.extend(run(seed, None).expect("the invariants hold"));
    }
    let all = "Announce AnnounceAgain AwaitDemotion ConfirmGroup CreateManager Demote DiscardManager Erase Fail Finish \
               JoinGroup LeaveGroup ProbeRemoval Refuse RenewCertificate ResetManager ResumeManager StartManager Stop \
               SyncAutolock UpdateAddress Withdraw";
    assert_eq!(executed, all.split(' ').map(str::to_owned).collect());
}

#[test]
fn the_simulation_detects_deliberate_bugs_in_cluster_membership() {
    for mutant in Mutant::ALL {
        let is_noticed = (0..SEEDS).any(|seed| run(seed, Some(mutant)).is_err());
        assert!(is_noticed, "{mutant:?}");
    }
}

#[test]
fn ca_rotation_completes_without_locking_out_nodes() {
    let run = |seed| rotation::run(seed, None).expect("the invariants hold");
    let rotations: u32 = (0..200).map(run).sum();
    assert!(rotations >= 400, "{rotations}");
}

#[test]
fn the_simulation_detects_deliberate_bugs_in_ca_rotation() {
    for mutant in rotation::Mutant::ALL {
        let is_noticed = (0..SEEDS).any(|seed| rotation::run(seed, Some(mutant)).is_err());
        assert!(is_noticed, "{mutant:?}");
    }
}
