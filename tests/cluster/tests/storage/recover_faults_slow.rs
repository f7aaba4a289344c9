//! Interrupts each phase of `shoal recover`. The lost swarm is locked, and has automatic failover.

use std::{
    fs,
    process::{Child, Stdio},
};

use cluster_tests::{
    DEADLINE, Server,
    line::{contains_all, refused},
    wait_for, wait_up_to,
};

use super::recover_slow::{PROJECT, Site};

const SERVERS: &str = "root@node1 root@node2 root@node3";
/// The output with which each phase begins, and a command that then succeeds on the first server.
const PHASES: [(&str, &str); 6] = [
    ("Testing the recovery file", "true"),
    ("node2: joined", "true"),
    (
        "Loading the images",
        "grep -qsa 'cluster[.]tar' /proc/*/cmdline",
    ),
    ("Loading the images", "shoal network inspect app_default"),
    ("Plan:", "true"),
    ("Restored volume", "true"),
];

impl Site {
    fn start_recovery(&self) -> Child {
        fs::write(self.servers.home().join("log"), "").unwrap();
        let script = format!("exec shoal recover -y --timeout 90 rec {SERVERS} >>log 2>&1");
        let mut shell = self.servers.command("sh");
        shell
            .args(["-c", &script])
            .stdin(Stdio::null())
            .spawn()
            .unwrap()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.servers.home().join("log")).unwrap()
    }

    /// The swarm continues without a client, so a repeated run may succeed without this phase.
    fn wait_for_phase(&self, client: &mut Child, (text, condition): (&str, &str)) {
        let look = || (client.try_wait().unwrap(), self.log());
        let holds = || self.servers.server(0).try_sh(condition).status.success();
        let (status, log) = wait_up_to(DEADLINE * 3, text, look, |(status, log)| {
            status.is_some() || (log.contains(text) && (log.contains("Plan:") || holds()))
        });
        assert!(status.is_none_or(|status| status.success()), "{log}");
    }

    /// Freezes the leader until another manager has replaced it.
    fn force_election(&self) {
        let is_leader = |server: &&Server| {
            let inspect = "timeout 2 shoal node inspect self --format '{{.ManagerStatus.Leader}}'";
            server.try_sh(inspect).stdout.trim() == "true"
        };
        let leader_except = |name: &str| {
            let others = self
                .servers
                .servers()
                .iter()
                .filter(|own| own.name() != name);
            wait_for(
                "a leader",
                || others.clone().find(is_leader),
                Option::is_some,
            )
            .unwrap()
        };

        let old = leader_except("");
        old.sh("kill -STOP $(cat /run/shoal.pid)");
        leader_except(old.name());
        old.sh("kill -CONT $(cat /run/shoal.pid)");
    }

    fn wait_for_failover(&self) {
        let request =
            "curl -sm5 --unix-socket /run/shoal/shoal.sock http://shoal/swarm/volumes/app_fast";
        let look = || self.servers.server(0).try_sh(request).stdout;
        wait_for("automatic failover", look, |volume| {
            volume.contains(r#""FailoverArmed":true"#) && volume.contains(r#""eligible""#)
        });
    }

    fn finish_recovery(&self) -> String {
        let printed = self.sh(&format!("shoal recover -y --timeout 90 rec {SERVERS}"));
        contains_all(&printed, &["The swarm is recovered"]);

        let files = self.sh("shoal exec app_web cat /data/log /fast/log /run/secrets/key");
        assert_eq!(files, "seed\nimage\nhunter2-hunter2\n");
        self.wait_for_failover();
        printed
    }

    fn wipe(&self) {
        self.servers.servers().iter().for_each(Server::wipe);
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_recovery_finishes_after_an_interruption_in_each_phase() {
    let project = PROJECT
        .replace("  data:\n", "  data: {x-protect: true}\n")
        .replace("x-protect: true", "x-protect: {failover: auto}");
    let site = Site::deploy(3, SERVERS, &project);
    site.wait_for_failover();
    site.back_up();
    site.wipe();

    let wrong = format!(
        "sed -E 's/[0-9a-f]{{64}}/{:064}/' rec >wrong; shoal recover -y wrong {SERVERS}",
        0
    );
    refused(&site.servers.try_sh(&wrong), "key");
    site.servers.server(1).sh("test ! -e /usr/local/bin/shoal");

    // An election needs three managers.
    let mut client = site.start_recovery();
    for phase in &PHASES[2..] {
        site.wait_for_phase(&mut client, *phase);
        site.force_election();
    }
    // A frozen node may be marked as down, which fails its restore until the next run.
    client.wait().unwrap();
    site.finish_recovery();

    for kills_daemon in [true, false] {
        site.wipe();
        for phase in PHASES {
            let mut client = site.start_recovery();
            site.wait_for_phase(&mut client, phase);
            if kills_daemon {
                site.servers.server(0).sh("kill -9 $(cat /run/shoal.pid)");
            }
            client.kill().unwrap();
            client.wait().unwrap();
        }
        site.finish_recovery();
    }
}
