//! `shoal deploy` on one node: builds, failed updates, rollbacks and the lease.

mod cleanup;
mod dependencies;
mod django_slow;
mod edits;
mod edits_slow;
mod failures;
mod groups;
mod host_paths;
mod large_paths;
mod long_names;
mod mutations_slow;
mod networks;
mod project_files;
mod random_slow;
mod rehearsals;
mod rehearsals_slow;
mod round_trips;
mod stack;
mod stack_checks;
mod unpacking;

use std::{fs, process::Stdio};

use cluster_tests::{
    Host, Output, binary,
    line::{accepting, contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

/// `a` is deployed before `b`. Each task appends its name and version to the file `log`.
const COMPOSE: &str = r"
x-common: &common
  volumes: ['.:/out']
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 700ms}}
services:
  a: {<<: *common, build: ., command: sh /run.sh a}
  b: {<<: *common, image: app-a, command: sh /run.sh b, depends_on: [a]}
";

struct Project(Host);

impl Project {
    fn new(compose: &str) -> Self {
        Self::on(Host::local(), compose)
    }

    fn on(host: Host, compose: &str) -> Self {
        let project = Self(host);
        load_busybox(&project.0);
        fs::create_dir(project.0.path("app")).unwrap();
        project.write("compose.yaml", compose);
        project.write("Dockerfile", "FROM busybox:1\nCOPY run.sh /\n");
        project
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path(&format!("app/{name}")), text).unwrap();
    }

    /// The service named `crashing` exits at once.
    fn set_version(&self, version: u32, crashing: &str) {
        let script = format!(
            "echo $1-{version} >>/out/log\nif [ $1 = '{crashing}' ]; then echo no such table; exit 3; fi\nexec sleep 1000\n"
        );
        self.write("run.sh", &script);
    }

    fn line(&self, flags: &str) -> String {
        format!("deploy -f {} {flags}", self.0.path("app/compose.yaml"))
    }

    fn try_deploy(&self, flags: &str) -> Output {
        try_shoal(&self.0, &self.line(flags))
    }

    #[track_caller]
    fn deploy(&self, flags: &str) -> String {
        self.try_deploy(flags).success("shoal deploy")
    }

    #[track_caller]
    fn deploy_accepting(&self, flags: &str) -> String {
        accepting(&self.0, &self.line(flags))
    }

    fn versions(&self) -> Vec<String> {
        let version = |name: &str| shoal(&self.0, &format!("exec app_{name} head -1 /run.sh"));
        ["a", "b"].map(version).into()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.0.path("app/log")).unwrap_or_default()
    }
}

#[test]
fn a_rollback_restores_an_earlier_deployment() {
    let project = Project::new(COMPOSE);
    let runs = |version: u32| {
        let expected = format!("echo $1-{version} >>/out/log\n");
        assert_eq!(project.versions(), [expected.clone(), expected]);
    };
    project.set_version(1, "");
    refused(&project.try_deploy("--quiet"), "Pass --yes");
    contains_all(
        &project.deploy("--yes"),
        &[
            "Create service app_a",
            "app_b: 1/1 ready",
            "Deployed app (deployment 1)",
        ],
    );
    let again = project.deploy("--quiet");
    contains_all(&again, &["No changes to app", "(deployment 1)"]);
    assert!(!again.contains("Updating"), "{again}");
    assert_eq!(project.log(), "a-1\nb-1\n");

    project.set_version(2, "b");
    // The crash must fall within the monitoring period, however late it is noticed.
    let monitored = "deploy: {update_config: {monitor: 1m}}, depends_on";
    project.write("compose.yaml", &COMPOSE.replace("depends_on", monitored));
    let failed = project.try_deploy("--yes");
    project.write("compose.yaml", COMPOSE);
    refused(&failed, "back at their previous versions");
    contains_all(
        &failed.stderr,
        &["app_b failed: ", "(3)", "  | no such table"],
    );
    assert!(project.log().contains("a-2\n"));
    runs(1);

    // After two more deployments, only the deployment history refers to the first image.
    for version in [3, 4] {
        project.set_version(version, "");
        project.deploy("--yes");
    }
    let ended = || try_shoal(&project.0, "ps --all --quiet --filter status=exited").stdout;
    for container in ended().lines() {
        try_shoal(&project.0, &format!("rm {container}"));
    }
    shoal(&project.0, "image prune --all --force");
    refused(
        &project.try_deploy("--rollback 9"),
        "there is no deployment 9",
    );
    contains_all(&project.deploy("--rollback 1 --yes"), &["(deployment 4)"]);
    runs(1);
}

#[test]
fn a_stack_stays_locked_until_its_deployment_ends() {
    let step = "pre_start: [{command: sh -c 'echo step >>/out/log; until test -e /out/go; do sleep 0.05; done'}], build";
    let project = Project::new(&COMPOSE.replace("build", step));
    project.set_version(1, "");
    let mut first = project.0.in_network(binary());
    first
        .args(["--host", &project.0.socket()])
        .args(project.line("--yes").split(' '));
    let mut first = first
        .env("USER", "ci")
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    wait_for("the step", || project.log(), |log| log == "step\n");
    refused(&project.try_deploy("--yes"), "ci is deploying app now");

    cluster_tests::send(first.id(), nix::sys::signal::Signal::SIGTERM);
    assert_eq!(first.wait().unwrap().code(), Some(143));
    project.write("go", "");
    project.deploy("--yes");
    let log = wait_for("both tasks", || project.log(), |log| log.contains("b-1"));
    assert_eq!(log, "step\na-1\nb-1\n");
    assert_eq!(shoal(&project.0, "config ls --format {{.Name}}"), "");
}

#[test]
fn renaming_a_service_stops_its_old_task_before_starting_a_replacement() {
    // Each task needs a second to stop. `broken` makes the deployment fail after `new` has started.
    let compose = |name: &str, other: &str| {
        let script = format!(
            "trap 'sleep 1; echo stop {name} >>/out/log; exit' TERM; echo start {name} >>/out/log; sleep 1000 & wait"
        );
        let service =
            format!("image: 'busybox:1', command: [sh, -c, \"{script}\"], volumes: ['.:/out']");
        format!(
            "services:\n  {name}: {{{service}, deploy: {{update_config: {{monitor: 300ms}}}}}}\n{other}"
        )
    };
    let project = Project::new(&compose("old", ""));
    let file = project.0.path("app/compose.yaml");
    shoal(
        &project.0,
        &format!("stack deploy --detach=false -c {file} app"),
    );
    let broken =
        "  broken: {image: 'busybox:1', pre_start: [{command: /missing}], depends_on: [new]}";
    project.write("compose.yaml", &compose("new", broken));
    refused(
        &project.try_deploy("--yes --prune"),
        "back at their previous versions",
    );
    let log = wait_for(
        "the restored task",
        || project.log(),
        |log| log.lines().count() >= 5,
    );
    assert_eq!(log, "start old\nstop old\nstart new\nstop new\nstart old\n");
}
