//! Many rounds of faults. `tests/README.md` describes the variables.

use std::{env, time::Duration};

fn variable(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |text| text.parse().expect("an integer"))
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_store_stays_linearizable_through_many_faults() {
    let length = Duration::from_secs(variable("SHOAL_STORE_SECONDS", 120));
    super::check_under_faults(variable("SHOAL_STORE_SEED", 2), length);
}
