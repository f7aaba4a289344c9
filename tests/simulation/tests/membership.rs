//! Joins, promotions, demotions and leaves under faults.

use std::collections::BTreeSet;

use simulation::membership::{Mutant, run};

const SEEDS: u64 = 500;

#[test]
fn nodes_reach_their_roles_and_voters_keep_their_state() {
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
fn membership_mutants_are_noticed() {
    for mutant in Mutant::ALL {
        let is_noticed = (0..SEEDS).any(|seed| run(seed, Some(mutant)).is_err());
        assert!(is_noticed, "{mutant:?}");
    }
}
