//! One token deploys previews that are confined from each other, and that expire with their data.

use std::{fs, process::Command};

use cluster_tests::{
    Host, Output, binary,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

pub(super) const PROJECT: &str = "services:
  web:
    build: {dockerfile_inline: \"FROM busybox:1\\nLABEL stack=${COMPOSE_PROJECT_NAME}\"}
    command: sleep 1000
    restart: always
    stop_grace_period: 0s
    volumes: ['data:/data', /cache]
    deploy: {update_config: {monitor: 100ms}}
volumes:
  data: {}
";

/// A CI job that has only the output of `shoal ci enable`.
pub(super) struct Job(String);

impl Job {
    pub(super) fn enable(host: &Host, flags: &str) -> Self {
        load_busybox(host);
        Self(shoal(
            host,
            &format!("ci enable --allow image=busybox --allow exec {flags}"),
        ))
    }

    pub(super) fn command(&self, host: &Host, line: &str) -> Command {
        let mut command = host.in_network(binary());
        command.envs(self.0.lines().filter_map(|line| line.split_once('=')));
        command.args(["--config", &host.path("job-config")]);
        command.args(line.split(' '));
        command
    }

    pub(super) fn run(&self, host: &Host, line: &str) -> Output {
        let output = self.command(host, line).output().unwrap();

        let [stdout, stderr] = [&output.stdout, &output.stderr]
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        eprintln!("$ shoal {line}\n{stdout}{stderr}");
        Output {
            status: output.status,
            stdout,
            stderr,
        }
    }

    #[track_caller]
    pub(super) fn ok(&self, host: &Host, line: &str) -> String {
        let output = self.run(host, line);
        assert!(output.status.success(), "{output:?}");
        output.stdout
    }
}

/// Writes a Compose file, and returns the command that deploys it.
pub(super) fn deploy(host: &Host, stack: &str, text: &str) -> String {
    let directory = host.path(&format!("project-{stack}"));
    fs::create_dir_all(&directory).unwrap();
    fs::write(format!("{directory}/compose.yaml"), text).unwrap();
    format!("deploy --yes --quiet -f {directory}/compose.yaml -p {stack}")
}

#[test]
fn previews_are_confined_and_expire_with_their_data() {
    let host = &Host::local();
    refused(&try_shoal(host, "ci enable --stack pr*"), "such as 'pr-*'");
    contains_all(&shoal(host, "ci status"), &["disabled"]);
    let job = Job::enable(host, "--stack pr-* --stack-expires 7d");

    let production = deploy(host, "shop", PROJECT);
    shoal(host, &production);
    refused(
        &try_shoal(host, &format!("{production} --expires 1d")),
        "only a new stack",
    );
    for line in [
        &production,
        &deploy(host, "pr-1_x", PROJECT),
        "stack rm -v shop",
    ] {
        refused(&job.run(host, line), "does not match");
    }

    let first = deploy(host, "pr-1", PROJECT);
    refused(
        &job.run(host, &format!("{first} --expires never")),
        "within 7d",
    );
    contains_all(&job.ok(host, &first), &["pr-1 expires 7 days after"]);
    job.ok(host, "project -p pr-1 exec -T web touch /data/row");
    assert_eq!(
        job.ok(host, "stack ls --format {{.Name}}:{{.Expires}}"),
        "pr-1:in 7 days\n"
    );
    refused(&job.run(host, "service rm pr-1_web"), "SHOAL_STACK");

    for borrowing in [
        PROJECT.replace("data: {}", "data: {name: pr-1_data}"),
        format!("{PROJECT}networks: {{default: {{name: pr-1_default, external: true}}}}"),
    ] {
        refused(
            &job.run(host, &deploy(host, "pr-2", &borrowing)),
            "access denied",
        );
    }

    // A failed first deployment expires too.
    let failing = deploy(
        host,
        "pr-2",
        &PROJECT.replace("restart: always", "pre_start: [{command: 'false'}]"),
    );
    refused(
        &job.run(host, &format!("{failing} --expires 1s")),
        "deployment failed",
    );
    wait_for(
        "the expiry",
        || shoal(host, "stack ls"),
        |list| !list.contains("pr-2"),
    );

    contains_all(
        &job.ok(host, "stack rm -v pr-1"),
        &["Removed volume pr-1_data"],
    );
    for list in ["volume ls", "volume ls --cluster", "network ls", "image ls"] {
        let listed = shoal(host, list);
        assert!(
            listed.contains("shop") && !listed.contains("pr-"),
            "{listed}"
        );
    }
    job.ok(host, &first);
    assert_eq!(job.ok(host, "project -p pr-1 exec -T web ls /data"), "");

    shoal(host, "ci disable");
    refused(&job.run(host, "stack ls"), "Cannot connect");
}
