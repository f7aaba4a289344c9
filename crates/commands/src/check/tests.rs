use super::{
    plan::{Answers, Layout, Outcome, Round, Site},
    report::Report,
};

/// The first node is the only manager.
fn layout(nodes: u8) -> Layout {
    let site = |n: u8| Site {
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
        sites: (1..=nodes).map(site).collect(),
    }
}

/// A probe fails if `CONTAINER PROBE` contains one of `failing`.
fn run(layout: &Layout, failing: &[&str]) -> String {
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
    Report::new(layout, &answers).text()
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

    let report = Report::new(&layout, &answers);
    assert!(!report.has_passed() && !report.has_failed(), "{report:?}");
    assert!(report.text().contains("did not finish: connection lost"));
}
