//! The loss of the only manager, and the project that all tests of emergencies use.

use cluster_tests::{
    line::{contains_all, refused},
    wait_for,
};

use super::recover_slow::Site;

/// `db` has a protected volume. `web` has a plain one and an anonymous one.
pub(super) fn project(db: &str, web: &str) -> String {
    format!(
        r#"
name: app
x-idle: &idle {{image: "busybox:musl", command: sleep 1d, stop_signal: SIGKILL, restart: always}}
services:
  db:
    <<: *idle
    volumes: ["rows:/d"]
    deploy: {{update_config: {{monitor: 100ms}}, placement: {{constraints: [{db}]}}}}
  web:
    <<: *idle
    volumes: ["files:/d", "/cache", "./site:/site:ro"]
    deploy: {{update_config: {{monitor: 100ms}}, placement: {{constraints: [{web}]}}}}
volumes:
  rows: {{x-protect: {{every: 1s}}}}
  files:
"#
    )
}

pub(super) fn logins(numbers: impl Iterator<Item = usize>) -> String {
    let logins: Vec<_> = numbers.map(|number| format!("root@node{number}")).collect();
    logins.join(" ")
}

impl Site {
    #[track_caller]
    pub(super) fn eventually(&self, script: &str) -> String {
        let run = || self.servers.try_sh(script);
        wait_for(script, run, |output| output.status.success()).stdout
    }

    pub(super) fn append(&self, word: &str) {
        for service in ["app_db", "app_web"] {
            self.eventually(&format!(
                "shoal exec {service} sh -c 'echo {word} >>/d/log; sync /d/log'"
            ));
        }
    }

    /// Returns the words that `db` and `web` have.
    pub(super) fn words(&self) -> [String; 2] {
        ["app_db", "app_web"].map(|service| {
            let log = self.eventually(&format!("shoal exec {service} cat /d/log"));
            log.trim().replace('\n', " ")
        })
    }

    pub(super) fn place(&self, volume: &str, node: &str) {
        let is_there = format!("shoal volume ls --cluster | grep -E '^{volume} +{node} +ready'");
        self.sh(&format!("{is_there} || shoal volume move {volume} {node}"));
        self.eventually(&is_there);
    }

    pub(super) fn wait_for_replica(&self, word: &str) {
        let script =
            format!("grep -rl --include log {word} /var/lib/shoal/volumes | grep -F .received/");
        let has_word = || {
            self.servers
                .servers()
                .iter()
                .any(|server| server.try_sh(&script).status.success())
        };
        wait_for("the replica", has_word, |found| *found);
    }
}

pub(super) fn lose_the_only_manager(count: usize) {
    let production = format!("--role worker {}", logins(1..=count));
    let site = Site::deploy(count, &production, &project("", "node.hostname==node2"));
    site.place("app_rows", "node1");
    site.append("saved");
    site.back_up();
    site.append("newer");
    site.sh("shoal exec app_web touch /cache/kept");
    site.wait_for_replica("newer");

    let recover = |arguments: &str| format!("shoal recover {arguments} {}", logins(2..=count));
    refused(
        &site.servers.try_sh(&recover("-y rec")),
        "still has a manager",
    );
    site.servers.server(0).wipe();
    site.sh(&format!("sed -E 's/[0-9a-f]{{64}}/{:064}/' rec >wrong", 0));
    refused(&site.servers.try_sh(&recover("-y wrong")), "key");
    site.servers.server(1).sh("shoal ps | grep app_web");

    let plan = site.sh(&recover("-y rec"));
    contains_all(
        &plan,
        &[
            "Keep volume app_rows",
            "Keep volume app_files",
            "different times",
        ],
    );
    assert_eq!(site.words(), ["saved newer"; 2]);
    site.sh("shoal exec app_web ls /cache/kept && shoal backup run");
}

#[test]
fn the_worker_of_two_servers_continues_with_its_newer_data() {
    lose_the_only_manager(2);
}
