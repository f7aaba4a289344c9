//! Compares the responses to generated variations of valid API requests with those of dockerd.

use std::{collections::BTreeMap, fmt::Write as _, fs};

use cluster_tests::{Host, busybox_tar};

use super::{data, data_lines, intended::Intended, machine::Machine, runner::Dockerd};

const EXPECTED: &str = "requests/expected.txt";
pub(super) const INTENDED: &str = "requests/intended.txt";

/// Returns two hosts on one link, without daemons.
fn hosts() -> [Host; 2] {
    let hosts = [(); 2].map(|()| Host::new().unwrap().with_short_log());
    let ip = |host: &Host, line: &str| {
        let status = host.in_network("ip").args(line.split(' ')).status();
        assert!(status.unwrap().success(), "ip {line}");
    };

    ip(
        &hosts[0],
        &format!(
            "link add lan type veth peer name lan netns {}",
            hosts[1].netns()
        ),
    );
    for (number, host) in (1..).zip(&hosts) {
        ip(host, &format!("address add 10.201.0.{number}/24 dev lan"));
        ip(host, "link set lan up");
    }
    hosts
}

/// Returns a line for each case: its description, a tab and the result.
fn run([manager, worker]: &[Host; 2]) -> String {
    let mut python = manager.in_network("python3");
    python
        .arg("-B")
        .arg(data("requests/run.py"))
        .arg(busybox_tar(manager.dir()).unwrap());
    python
        .arg(manager.socket())
        .arg("10.201.0.1")
        .arg(worker.socket());

    let output = python.output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn variations_of_valid_requests_are_answered_as_by_dockerd() {
    let mut hosts = hosts();
    for host in &mut hosts {
        host.start();
    }
    let output = run(&hosts);
    let mut results: BTreeMap<_, _> = output
        .lines()
        .filter_map(|line| line.split_once('\t'))
        .collect();

    let (mut intended, mut report) = (Intended::read(INTENDED), String::new());
    for line in data_lines(EXPECTED) {
        let (case, expected) = line.split_once('\t').unwrap();
        let result = results.remove(case).unwrap_or("nothing");
        let difference = format!("{expected} => {result}");
        if result != expected && !intended.allows(case, &difference) {
            writeln!(report, "case {case}\n    {difference}").unwrap();
        }
    }

    assert!(report.is_empty(), "dockerd => Shoal\n\n{report}");
    assert!(results.is_empty(), "not recorded by record.sh: {results:?}");
    let unused = intended.unused(&[], |_| true);
    assert!(
        unused.is_empty(),
        "listed as intended, but no longer occurs: {unused:?}"
    );
}

#[test]
#[ignore = "rewrites the expected results: run tests/cluster/differential/record.sh requests"]
fn record_expected_output_from_dockerd() {
    let _machine = Machine::isolate();
    let hosts = hosts();
    let daemons = hosts.each_ref().map(Dockerd::start);

    let text = format!(
        "# Recorded from dockerd {} by record.sh.\n{}",
        daemons[0].version,
        run(&hosts)
    );
    fs::write(data(EXPECTED), text).unwrap();
}
