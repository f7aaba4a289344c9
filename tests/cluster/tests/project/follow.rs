//! `shoal project follow`, `sync` and `unfollow`, with a repository behind a real `sshd`.

use cluster_tests::{
    GitServer, Host, Webhook,
    line::{contains_all, docker, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

const COMPOSE: &str = r"
services:
  web:
    image: busybox:1
    command: sh -c 'touch /data/VERSION; test VERSION != crash && exec sleep 1000'
    restart: always
    environment: {RELEASE: 'VERSION', COLOR: '${COLOR:-red}'}
    pre_start: [{command: sh -c 'echo migration $$RELEASE; test VERSION != faulty'}]
    volumes: ['data:/data']
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: {}}
";
pub(super) const ALLOW: [&str; 2] = ["--allow", "image=busybox"];
pub(super) const SYNC: &str = "project -p shop sync";

pub(super) fn compose(version: &str) -> String {
    COMPOSE.replace("VERSION", version)
}

pub(super) fn publish(git: &GitServer, compose: &str) -> String {
    git.write("shop/compose.yaml", compose);
    git.push("Change the shop")
}

pub(super) fn status(host: &Host) -> Value {
    let output = try_shoal(host, "project -p shop follow --format json");
    serde_json::from_str(&output.stdout).unwrap_or_default()
}

#[track_caller]
pub(super) fn assert_live(host: &Host, version: &str) {
    let spec = shoal(
        host,
        "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Env}} shop_web",
    );
    contains_all(&spec, &[&format!("RELEASE={version}")]);
}

#[track_caller]
pub(super) fn wait_problem(host: &Host, text: &str) {
    wait_for(
        text,
        || try_shoal(host, "status").stdout,
        |all| all.contains(text),
    );
}

/// Returns a host, a repository with release 1, and the receiver of the project's alerts.
pub(super) fn start() -> (Host, GitServer, Webhook) {
    let host = Host::local();
    load_busybox(&host);
    let git = GitServer::start(host.network(), "127.0.0.1");
    publish(&git, &compose("1"));

    let hook = Webhook::start(host.network()).unwrap();
    let url = format!("http://127.0.0.1:{}/hook", hook.port());
    let alert = serde_json::json!({"Name": "hook", "URL": url, "Stack": "shop"});
    host.api("POST", "/swarm/alerts/create", Some(&alert));
    (host, git, hook)
}

/// Returns the status and kind of each notice so far.
pub(super) fn alerts(hook: &Webhook) -> Vec<String> {
    let mut all = Vec::new();
    for request in hook.requests("/hook") {
        let body: Value = serde_json::from_str(&request.body).unwrap();
        for problem in body["problems"].as_array().unwrap() {
            all.push(format!("{} {}", problem["status"], problem["kind"]).replace('"', ""));
        }
    }
    all
}

#[test]
fn pushes_go_live_and_each_failed_or_dangerous_one_causes_one_alert() {
    let (host, git, hook) = start();
    git.follow(&host, "shop", "#main:shop", &ALLOW)
        .success("follow");
    assert_live(&host, "1");
    let tasks = host.task_pids("shop_web");

    publish(&git, &compose("faulty"));
    hook.wait("/hook", "migration faulty");
    git.write("README.md", "Another directory");
    git.push("Write a README");
    let sync = try_shoal(&host, SYNC);
    refused(&sync, "--retry");
    contains_all(&sync.stdout, &["Change the shop", "migration faulty"]);

    let renamed = |version| compose(version).replace("data:", "files:");
    publish(&git, &renamed("2"));
    refused(&try_shoal(&host, SYNC), "--accept detach:shop_data");
    hook.wait("/hook", "update_waiting");
    assert_eq!(
        alerts(&hook),
        ["firing update_failed", "firing update_waiting"]
    );
    assert_eq!(host.task_pids("shop_web"), tasks);

    shoal(&host, &format!("{SYNC} --carry-data"));
    shoal(&host, "project -p shop exec web ls /data/1");
    assert_live(&host, "2");

    let commit = publish(&git, &renamed("3"));
    wait_for(
        "the push",
        || status(&host),
        |now| now["Head"] == commit && now["Phase"] == "current",
    );
    assert_live(&host, "3");

    let rollback = try_shoal(&host, "deploy -p shop --rollback --yes");
    contains_all(&rollback.stderr, &["sync --resume"]);
    wait_problem(&host, "paused, because someone has started a rollback");
    refused(&try_shoal(&host, SYNC), "--resume");

    docker(&host, "stack rm shop");
    wait_for("the end", || status(&host), |now| now["Phase"] == "off");
}

#[test]
fn a_wrong_key_branch_directory_or_grant_follows_nothing() {
    let (host, git, _hook) = start();
    publish(
        &git,
        &compose("1").replace("restart: always", "ports: ['2222:22']"),
    );
    let follow = |rest: &str| {
        try_shoal(
            &host,
            &format!("project -p shop follow -y {}{rest}", git.url()),
        )
    };

    let first = follow("#main:shop");
    refused(&first, "Nothing was changed");
    contains_all(&first.stdout, &["Deploy key: ssh-ed25519", "SHA256:"]);
    git.authorize(&first.stdout);

    refused(&follow("#trunk:shop"), "no branch or tag trunk");
    refused(&follow("#main:blog"), "blog");
    refused(&follow("#main:shop"), "--allow port=2222");
    refused(&follow(" --interval 1ms"), "invalid Interval");
    refused(&follow(" --host-key SHA256:abc"), "invalid HostKey");
    contains_all(
        &follow("#main:shop --admin --plan").success("the plan"),
        &["Plan for shop"],
    );

    assert_eq!(status(&host)["Phase"], "off");
    assert_eq!(shoal(&host, "service ls -q"), "");
    refused(&try_shoal(&host, SYNC), "follows nothing");
}

#[test]
fn a_sync_repeats_the_migration_that_a_restore_has_taken_back() {
    let (host, git, _) = start();
    let release = |version| compose(version).replace("echo migration ", "touch /data/schema");
    publish(&git, &release("1"));
    git.follow(&host, "shop", "#main:shop", &ALLOW)
        .success("follow");
    let (target, recovery) = (host.path("backups"), host.path("recovery"));
    std::fs::create_dir(&target).unwrap();
    shoal(
        &host,
        &format!("backup init {target} --recovery-file {recovery}"),
    );
    shoal(&host, "backup run");
    publish(&git, &release("2"));
    shoal(&host, SYNC);

    shoal(&host, "volume restore --from latest shop_data");
    refused(
        &try_shoal(&host, "exec shop_web ls /data/schema2"),
        "No such file",
    );
    wait_problem(&host, SYNC);

    shoal(&host, SYNC);
    shoal(&host, "exec shop_web ls /data/schema2");
    let kinds = || try_shoal(&host, "status --format {{.Kind}}").stdout;
    wait_for("the problem to end", kinds, |all| {
        !all.contains("migrations_lost")
    });
}

/// Without the name, the command would roll back the default project of the reader's checkout.
#[test]
fn the_advice_of_an_automatic_deployment_names_its_project() {
    let (host, git, _) = start();
    git.follow(&host, "shop", "#main:shop", &ALLOW)
        .success("follow");

    publish(&git, &(compose("faulty") + "x-restore-points: all\n"));
    let sync = try_shoal(&host, SYNC);
    let output = sync.stdout + &sync.stderr;
    contains_all(&output, &["shoal deploy -p shop --rollback --with-data"]);
    assert!(!output.contains("shoal deploy --rollback"), "{output}");
}
