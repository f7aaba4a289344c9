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
pub(super) struct Job(pub(super) String);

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
        "stack rm -vy shop",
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
        &job.ok(host, "stack rm -vy pr-1"),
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

#[test]
fn removing_a_stack_deletes_its_builds_but_no_image_that_its_token_named() {
    let host = &Host::local();
    let job = Job::enable(host, "--stack Shop");
    let build = |label: &str, flags: &str| {
        let directory = host.path(&format!("context-{label}"));
        fs::create_dir_all(&directory).unwrap();
        let dockerfile = format!("FROM busybox:1\nLABEL owner={label}");
        fs::write(format!("{directory}/Dockerfile"), dockerfile).unwrap();
        let id = shoal(host, &format!("build --quiet {flags}{directory}"));
        id.trim().to_owned()
    };
    let (untagged, base) = (build("untagged", ""), build("base", ""));
    let images = || shoal(host, "image ls --all --quiet --no-trunc");
    let before = images();

    // The second build takes the tag of the first one.
    let project = PROJECT.replace("    volumes: ['data:/data', /cache]\n", "");
    let named = format!("image: other@{untagged}\n    x-unused:");
    for text in [
        project.clone(),
        project.replace("LABEL stack", "LABEL second"),
        project.replace("build:", &named),
    ] {
        job.ok(host, &deploy(host, "Shop", &text));
    }
    assert_eq!(images().lines().count(), before.lines().count() + 2);
    job.ok(host, "stack rm -vy Shop");
    assert_eq!(images(), before);

    // This build only adds a private tag to an existing image.
    let text = project.replace(
        r"busybox:1\nLABEL stack=${COMPOSE_PROJECT_NAME}",
        &format!("busybox@{base}"),
    );
    job.ok(host, &deploy(host, "Shop", &text));
    job.ok(host, "stack rm -vy Shop");
    contains_all(&images(), &[&untagged, &base]);
}

#[test]
fn a_token_cannot_delete_the_image_of_a_stack_with_a_longer_name() {
    let host = &Host::local();
    let job = Job::enable(host, "--stack shop");
    shoal(host, "tag busybox:1 shop-admin-web");
    let id = shoal(host, "image inspect --format {{.Id}} shop-admin-web");

    let named = format!("image: other@{}\n    x-unused:", id.trim());
    job.ok(
        host,
        &deploy(host, "shop", &PROJECT.replace("build:", &named)),
    );
    job.ok(host, "stack rm -vy shop");

    contains_all(&shoal(host, "image ls"), &["shop-admin-web"]);
}

#[test]
fn removing_a_stack_deletes_the_builds_of_its_token_and_of_administrators() {
    let host = &Host::local();
    let job = Job::enable(host, "--stack shop");
    let images = || shoal(host, "image ls --all --quiet --no-trunc");
    let before = images();

    job.ok(host, &deploy(host, "shop", PROJECT));
    for label in ["LABEL second", "LABEL third"] {
        let text = PROJECT.replace("LABEL stack", label);
        shoal(host, &deploy(host, "shop", &text));
    }
    assert_eq!(images().lines().count(), before.lines().count() + 3);

    shoal(host, "stack rm -vy shop");
    assert_eq!(images(), before);
}

#[test]
fn a_ci_job_gets_the_address_of_every_manager() {
    let cluster = cluster_tests::Cluster::formed(2, 1);
    let output = shoal(cluster.host(0), "ci enable --stack shop");
    let line = output.lines().find(|line| line.starts_with("SHOAL_HOST="));
    assert_eq!(line.unwrap().matches("tcp://").count(), 2, "{output}");
}
