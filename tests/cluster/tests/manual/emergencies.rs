//! Names the tests of each row in the table of emergencies.

use std::{env, process::Command};

use cluster_tests::Manual;

const ACCIDENTS: &str = "accidents_are_undone_on_any_number_of_servers";
const LOST_HOME: [Option<&str>; 3] = [
    None,
    Some("the_manager_of_two_servers_takes_over_the_volumes"),
    Some("a_witness_keeps_the_quorum_when_a_home_is_lost"),
];

/// The tests for one, two and three servers. `None` means that the loss cannot happen there.
const ROWS: [(&str, [Option<&str>; 3]); 8] = [
    ("a project or its data, by accident", [Some(ACCIDENTS); 3]),
    ("data, by a bad migration", [Some(ACCIDENTS); 3]),
    (
        "a server, with its volumes",
        [
            None,
            Some("the_dead_worker_of_two_servers_is_replaced_from_its_backup"),
            Some(
                "a_dead_manager_with_twenty_projects_is_replaced_and_starts_nothing_when_it_returns",
            ),
        ],
    ),
    ("the home of a protected volume", LOST_HOME),
    ("the home of another volume", LOST_HOME),
    (
        "half or more of the managers",
        [
            None,
            Some("one_of_two_managers_forces_a_new_cluster"),
            Some("forcing_a_new_cluster_restores_the_quorum_without_restarting_containers"),
        ],
    ),
    (
        "every manager, but not every worker",
        [
            None,
            Some("the_worker_of_two_servers_continues_with_its_newer_data"),
            Some("two_workers_continue_with_their_newer_data"),
        ],
    ),
    (
        "every server",
        [
            Some("a_restored_cluster_can_be_backed_up_again"),
            Some("two_servers_with_constraints_are_recovered_onto_one"),
            Some("following_the_tutorial_produces_a_working_https_application"),
        ],
    ),
];

#[test]
fn every_emergency_has_its_tests() {
    let manual = Manual::read().unwrap();
    let (opening, _) = manual.page("docs/recover.md").split_once("\n## ").unwrap();
    let cells = opening
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    assert_eq!(
        cells.skip(1).collect::<Vec<_>>(),
        ROWS.map(|(loss, _)| loss)
    );

    let listed = Command::new(env::current_exe().unwrap())
        .arg("--list")
        .output();
    let listed = String::from_utf8(listed.unwrap().stdout).unwrap();
    for test in ROWS.iter().flat_map(|(_, tests)| tests).flatten() {
        assert!(
            listed.contains(&format!("::{test}: test")),
            "there is no test {test}"
        );
    }
}
