//! Selects the tests that a run skips, each with its reason.
//!
//! A test that cannot run everywhere is marked `#[ignore]` and listed here. `cargo xtask test` runs all other tests,
//! ignored or not, so a test never passes without running and is never skipped without a reason.
//! A unit test that only needs root is ignored for `--unit`, and needs no entry here.

use std::{path::PathBuf, process::Command};

use anyhow::Context;

/// The properties of a run that decide which tests it can include.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    /// The slow tier was requested.
    pub(crate) full: bool,
    pub(crate) wireguard: bool,
    pub(crate) rootless: bool,
    /// The binary of the previous release is available.
    pub(crate) releases: bool,
    pub(crate) compose: bool,
}

/// Tests whose names contain `pattern` are skipped.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Skip {
    pub(crate) pattern: &'static str,
    pub(crate) reason: &'static str,
}

/// Part of the name of each test of the slow tier.
pub(crate) const SLOW: &str = "_slow::";

const BENCHMARK: &str = "a benchmark; run it with --release";
const CHILD: &str = "the child process of another test";
const RECORDER: &str = "records expected results from dockerd";

/// Ignored tests that check nothing, and so are never part of a test run.
const NOT_CHECKS: &[(&str, &str)] = &[
    (
        "a_benchmark_compares_overlay_network_throughput_with_plain_vxlan",
        BENCHMARK,
    ),
    ("is_fast_with_ten_thousand_services", BENCHMARK),
    ("_in_an_endless_loop", CHILD),
    (
        "helper_records_the_expected_results_by_building_with_dockerd",
        RECORDER,
    ),
    ("record_expected_output_from_dockerd", RECORDER),
];

pub(crate) fn skips(conditions: Conditions) -> Vec<Skip> {
    let conditional = [
        (!conditions.full, SLOW, "slow tier; run tests/run.sh --slow"),
        (
            !conditions.wireguard,
            "encrypted::with_wireguard",
            "this kernel has no WireGuard; tests/vm.sh runs it",
        ),
        (
            conditions.wireguard,
            "encrypted::without_wireguard",
            "this kernel has WireGuard",
        ),
        (
            !conditions.rootless,
            "containers::rootless::",
            "this machine lacks pasta or /dev/net/tun, or restricts user namespaces; see docs/rootless.md",
        ),
        (
            !conditions.releases,
            "::with_releases::",
            "SHOAL_RELEASES names no directory with the previous release; tests/releases.sh builds it",
        ),
        (
            !conditions.compose,
            "with_compose::",
            "SHOAL_TEST_COMPOSE names no Compose program; tests/run.sh --ci installs one",
        ),
    ];
    conditional
        .into_iter()
        .filter_map(|(applies, pattern, reason)| applies.then_some((pattern, reason)))
        .chain(NOT_CHECKS.iter().copied())
        .map(|(pattern, reason)| Skip { pattern, reason })
        .collect()
}

/// Tries to create a WireGuard interface in a temporary network namespace.
pub(crate) fn kernel_has_wireguard() -> bool {
    Command::new("unshare")
        .args(["--net", "ip", "link", "add", "probe", "type", "wireguard"])
        .output()
        .is_ok_and(|output| output.status.success())
}

/// Tries to configure a network namespace as an ordinary user. Ubuntu's AppArmor policy lets that
/// user create namespaces, but denies all capabilities in them.
pub(crate) fn allows_rootless() -> bool {
    let words = "--reuid 65534 --regid 65534 --clear-groups unshare --map-root-user --mount --net \
         ip link set lo up";
    let output = Command::new("setpriv").args(words.split(' ')).output();
    output.is_ok_and(|output| output.status.success())
        && crate::has("pasta")
        && std::fs::File::open("/dev/net/tun").is_ok()
}

/// Returns the directory with the previous release, if `SHOAL_RELEASES` is set.
pub(crate) fn releases() -> anyhow::Result<Option<PathBuf>> {
    let named = std::env::var_os("SHOAL_RELEASES").filter(|path| !path.is_empty());
    let directory = named.map(std::fs::canonicalize).transpose();
    directory.context("failed to open the directory that SHOAL_RELEASES names")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditional(conditions: Conditions) -> Vec<&'static str> {
        let skips = skips(conditions);
        let conditional = &skips[..skips.len() - NOT_CHECKS.len()];
        conditional.iter().map(|skip| skip.pattern).collect()
    }

    #[test]
    fn a_test_is_skipped_only_while_its_requirement_is_missing() {
        let all = |present| Conditions {
            full: present,
            wireguard: present,
            rootless: present,
            releases: present,
            compose: present,
        };
        assert_eq!(conditional(all(true)), ["encrypted::without_wireguard"]);
        assert_eq!(
            conditional(all(false)),
            [
                "_slow::",
                "encrypted::with_wireguard",
                "containers::rootless::",
                "::with_releases::",
                "with_compose::",
            ]
        );
    }
}
