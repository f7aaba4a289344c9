use serde_json::json;

use super::{
    plan::{Answers, Layout, Outcome, Round, Site},
    report::Report,
    setup::needs_wireguard,
};
use crate::json::typed;

/// The first node is the only manager.
fn layout(nodes: u8) -> Layout {
    let site = |n: u8| Site {
        id: n.to_string(),
        name: format!("n{n}"),
        address: Some([192, 0, 2, n].into()),
        manager: (n == 1).then(|| ([192, 0, 2, 1], 2377).into()),
        task: Ok(format!("task{n}")),
        host: Ok(format!("host{n}")),
        servers: [(4789, ([10, 0, 1, n], 80).into())].into(),
    };
    Layout {
        service: "check".to_owned(),
        port: Some(30000),
        unused_port: None,
        untested_port: None,
        sites: (1..=nodes).map(site).collect(),
    }
}

fn run(layout: &Layout, failing: &[&str]) -> String {
    report(layout, failing, &[]).text()
}

/// A probe fails if `CONTAINER PROBE` contains one of `failing`.
fn report(layout: &Layout, failing: &[&str], listed: &[String]) -> Report {
    let mut answers = Answers::default();
    for round in [Round::Inside, Round::BetweenHosts, Round::Outbound] {
        for batch in layout.batches(round, &answers) {
            let mut output = String::new();
            for probe in &batch.probes {
                let line = format!("{} {probe}", batch.container);
                let fails = failing.iter().any(|part| line.contains(part));
                output += &format!("{probe} {}\n", if fails { "timed out" } else { "ok" });
            }
            answers.record(&batch, &output);
        }
    }
    Report::new(layout, &answers, listed)
}

#[test]
fn each_fault_fails_one_check_and_names_its_fix() {
    assert!(run(&layout(3), &[]).ends_with("\n18 checks passed."));
    for (failing, check, fix) in [
        (&["task2 dns"][..], "names", "Restart the daemon"),
        (&["task2 tcp"], "outbound", "forward chain"),
        (&["task2 large"], "overlay", "Lower the MTU"),
        (&["task2 large", "task2 small"], "overlay", "Open 4789/udp"),
        (
            &["host2 small=127"],
            "published port",
            "output and input chains",
        ),
    ] {
        let text = run(&layout(3), failing);
        assert!(
            text.contains(&format!("n2: FAILED: {check}: ")) && text.contains(fix),
            "{text}"
        );
        assert!(text.ends_with("17 checks passed, 1 failed."), "{text}");
    }
}

#[test]
fn a_firewall_between_the_servers_causes_skips_but_no_failures() {
    let text = run(&layout(2), &["2.1:30000", "2.2:30000"]);
    assert!(text.contains("n1: skipped: outbound"), "{text}");
    assert!(text.ends_with("9 checks passed, 3 skipped."), "{text}");
}

#[test]
fn checks_that_need_a_peer_are_skipped_without_one() {
    let mut layout = layout(2);
    layout.sites[1].task = Err(Outcome::Skipped("drained".to_owned()));
    assert_eq!(
        run(&layout, &[]),
        "n1: passed: start, names, published port\n\
         n1: skipped: outbound, overlay, inbound: the test needs a second node\n\
         n2: skipped: start: drained\n\
         3 checks passed, 4 skipped."
    );
}

#[test]
fn a_probe_without_an_answer_never_passes() {
    let (layout, mut answers) = (layout(2), Answers::default());
    for batch in layout.batches(Round::Inside, &answers) {
        answers.record(&batch, "connection lost");
    }

    let report = Report::new(&layout, &answers, &[]);
    assert!(!report.has_passed() && !report.has_failed(), "{report:?}");
    assert!(report.text().contains("did not finish: connection lost"));
    assert!(report.warnings()[0].contains("incomplete"));
}

#[test]
fn node_add_fails_only_for_faults_of_the_listed_nodes() {
    for (failing, listed, is_error) in [
        (&["task3 dns"][..], "3", true),
        (&["task2 dns"], "3", false),
        // Node 2 is cut off from all others.
        (&["task2 large", "large=10.0.1.2"], "3", false),
        (&["task2 large", "large=10.0.1.2"], "2", true),
        // Node 2 admits node 1, but not the new node.
        (&["task3 large=10.0.1.2", "task2 large=10.0.1.3"], "3", true),
        // The new nodes reach only each other.
        (&["task1 large", "large=10.0.1.1"], "2 3", true),
        (&["large"], "3", true),
    ] {
        let listed: Vec<String> = listed.split(' ').map(str::to_owned).collect();
        let report = report(&layout(3), failing, &listed);
        assert_eq!(report.blames_listed(), is_error, "{failing:?} {listed:?}");
        assert!(is_error || report.warnings()[0].contains("FAILED"));
        assert!(!report.is_success());
    }
}

#[test]
fn a_closed_wireguard_port_is_a_warning_until_a_network_needs_it() {
    for (unused_port, failing, is_error) in [
        (Some(4790), "=10.0.2.", false),
        (Some(4790), "=10.0.", true),
        (None, "=10.0.2.", true),
    ] {
        let mut layout = layout(2);
        layout.unused_port = unused_port;
        for (site, n) in layout.sites.iter_mut().zip([1_u8, 2]) {
            site.servers.insert(4790, ([10, 0, 2, n], 80).into());
        }

        let report = report(&layout, &[failing], &["2".to_owned()]);
        assert_eq!(report.blames_listed(), is_error, "{report:?}");
        assert!(is_error || report.warnings()[1].starts_with("4790/udp"));
    }
}

#[test]
fn only_encrypted_networks_of_users_need_wireguard() {
    for (name, options, expected) in [
        ("shop", json!({"encrypted": ""}), true),
        ("shop", json!({"encrypted": "False"}), false),
        ("shop", json!({}), false),
        ("shoal-check-1-4790", json!({"encrypted": ""}), false),
    ] {
        let network = typed(json!({"Name": name, "Options": options}));
        assert_eq!(needs_wireguard(&network), expected, "{name} {options}");
    }
}

#[test]
fn a_listed_node_without_a_task_is_an_error_or_a_warning() {
    for (outcome, is_error, doctor_succeeds) in [
        (Outcome::Failed("rejected".to_owned()), true, false),
        (Outcome::Unfinished("no task".to_owned()), false, false),
        (Outcome::Skipped("drained".to_owned()), false, true),
    ] {
        let mut layout = layout(2);
        layout.sites[1].task = Err(outcome);

        let report = report(&layout, &[], &["2".to_owned()]);
        assert_eq!(report.blames_listed(), is_error, "{report:?}");
        assert_eq!(report.is_success(), doctor_succeeds, "{report:?}");
        assert!(is_error || report.warnings()[0] == "not tested with containers: n2");
    }
    assert!(Report::skipped("old").warnings()[0].contains("not verified"));
}

#[test]
fn a_check_does_not_pass_if_only_a_part_of_it_ran() {
    let mut layout = layout(2);
    layout.sites[1].host = Err(Outcome::Failed("rejected".to_owned()));
    layout.untested_port = Some(4790);

    let text = run(&layout, &[]);
    assert!(text.contains("n2: FAILED: start: rejected"), "{text}");
    assert!(text.contains("n1: skipped: overlay: "), "{text}");
}
