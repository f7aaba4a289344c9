//! Checks, commit statuses and previews of pull requests, with a real Gitea and a fake GitHub.

use std::{fs, thread::sleep, time::Duration};

use cluster_tests::{
    Cluster, Host, REGISTRY, Registry, busybox_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for, wait_up_to,
};
use serde_json::{Value, json};

use super::{
    checkouts::{self, QUICK, SYNC, project},
    follow::{assert_live, status, wait_problem},
    gitea::{Gitea, PROGRAMS, Server},
    previews::Job,
    teams_slow::wait_live,
};

const BUSYBOX: &str = "--allow image=busybox";

fn release(gitea: &Gitea, version: &str) -> String {
    let keys = format!("environment: [RELEASE={version}]");
    gitea.git.write("compose.yaml", &project(&keys));
    gitea.push(&format!("Release {version}"))
}

/// Returns a host whose project `shop` runs release 1, which has passed the check `test`.
fn start(flags: &str) -> (Host, Gitea) {
    let host = Host::local();
    load_busybox(&host);
    let gitea = Gitea::start(host.network(), "127.0.0.1", "");
    gitea.check(&release(&gitea, "1"), "test", "success");
    gitea.connect(&host, "team");
    gitea
        .follow(&host, &format!("{BUSYBOX} {flags}"))
        .success("follow");
    assert_live(&host, "1");
    (host, gitea)
}

#[track_caller]
fn wait_held(host: &Host, commit: &str, reason: &str) {
    wait_for(
        reason,
        || status(host),
        |now| now["Pending"] == commit[..7] && now["Reason"].to_string().contains(reason),
    );
}

/// Returns the subjects of the deployed commits, sorted.
fn deployed(host: &Host) -> Vec<String> {
    let history = shoal(host, "project -p shop history --format table");
    let versions = history.split("Release ").skip(1);
    let mut all: Vec<_> = versions.map(|rest| rest[..1].to_owned()).collect();
    all.sort();
    all
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_commit_goes_live_only_when_its_checks_pass_or_an_administrator_skips_them() {
    let (host, gitea) = &start("");
    let commit = release(gitea, "2");
    wait_held(host, &commit, "no checks yet");
    gitea.check(&commit, "test", "pending");
    gitea.check(&commit, "lint", "success");
    wait_held(host, &commit, "test has not finished");
    assert!(!try_shoal(host, "status").stdout.contains("not deployed"));

    gitea.check(&commit, "test", "failure");
    wait_problem(host, "is not deployed, because test has failed");
    refused(&try_shoal(host, SYNC), "--skip-checks");
    assert_live(host, "1");
    assert!(gitea.statuses(&commit).is_empty());

    // The check is run again.
    gitea.check(&commit, "test", "success");
    shoal(host, SYNC);
    assert_live(host, "2");
    let posted = gitea.wait_status(&commit, "success");
    let cluster = shoal(host, "info --format {{.Swarm.Cluster.ID}}");
    assert_eq!(posted["context"], format!("shoal/{cluster:.6}/shop"));
    assert!(!try_shoal(host, "status").stdout.contains("not deployed"));

    let commit = release(gitea, "3");
    gitea.check(&commit, "test", "failure");
    let job = Job::enable(host, "--stack shop");
    refused(&job.run(host, SYNC), "test has failed");
    let skip = format!("{SYNC} --revision {commit} --skip-checks");
    refused(&job.run(host, &skip), "admin");
    assert_live(host, "2");
    shoal(host, &skip);
    assert_live(host, "3");
    refused(&try_shoal(host, &skip), "is not waiting for checks");

    // The commit passes its check, but its deployment fails.
    gitea
        .git
        .write("compose.yaml", &project("pre_start: [{command: 'false'}]"));
    let commit = gitea.push("Break the migration");
    wait_held(host, &commit, "no checks yet");
    gitea.check(&commit, "test", "success");
    gitea.wait_status(&commit, "failure");
    assert_eq!(gitea.statuses(&commit)[0]["status"], "pending");

    gitea.check(&release(gitea, "4"), "test", "failure");
    refused(&try_shoal(host, SYNC), "test has failed");
    shoal(host, "project -p shop follow -y --ignore-checks");
    assert_live(host, "4");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_withdrawn_commit_is_not_deployed_when_its_check_passes() {
    let (host, gitea) = &start("--wait-for test");
    let withdrawn = release(gitea, "2");
    gitea.check(&withdrawn, "test", "pending");
    wait_held(host, &withdrawn, "test has not finished");

    gitea.git.git(&["reset", "--hard", "HEAD^"]);
    let commit = release(gitea, "3");
    wait_held(host, &commit, "no check test yet");
    gitea.check(&withdrawn, "test", "success");
    gitea.check(&commit, "test", "failure");
    wait_held(host, &commit, "test has failed");
    refused(&try_shoal(host, SYNC), "test has failed");
    assert_live(host, "1");

    // Only the named check counts.
    gitea.check(&commit, "lint", "failure");
    gitea.check(&commit, "test", "success");
    wait_live(host, &commit);
    assert_eq!(deployed(host), ["1", "3"]);
    let posted = gitea.statuses(&withdrawn).pop();
    assert!(posted.is_none_or(|own| own["status"] == "failure"));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn amending_a_commit_does_not_clear_its_failed_check() {
    let (host, gitea) = &start("");
    let withdrawn = release(gitea, "2");
    gitea.check(&withdrawn, "migrations", "failure");
    wait_held(host, &withdrawn, "migrations has failed");

    // CI selects its checks by the paths that differ between the two pushes.
    gitea.git.git(&["reset", "--soft", "HEAD^"]);
    let amended = release(gitea, "3");
    gitea.check(&amended, "test", "success");
    wait_held(host, &amended, "migrations has failed for the earlier");

    gitea.check(&amended, "migrations", "success");
    shoal(host, SYNC);
    assert_live(host, "3");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn only_a_repository_that_never_had_checks_is_deployed_without_any() {
    let host = &Host::local();
    load_busybox(host);
    let gitea = &Gitea::start(host.network(), "127.0.0.1", "");
    release(gitea, "1");
    gitea.connect(host, "team");
    gitea.follow(host, BUSYBOX).success("follow");
    assert_live(host, "1");

    let commit = release(gitea, "2");
    gitea.check(&commit, "test", "failure");
    wait_held(host, &commit, "test has failed");
    shoal(host, &format!("{SYNC} --revision {commit} --skip-checks"));
    // New settings do not make the live commit wait.
    shoal(host, "project -p shop follow --yes --interval 2s");

    // CI takes longer than the 30 seconds of grace to start.
    let commit = release(gitea, "3");
    wait_held(host, &commit, "no checks yet");
    sleep(Duration::from_secs(40));
    assert_live(host, "2");
    wait_held(host, &commit, "no checks yet");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn resuming_after_a_rollback_waits_for_the_newer_commit() {
    let (host, gitea) = &start("--wait-for test");
    let faulty = release(gitea, "2");
    gitea.check(&faulty, "test", "success");
    wait_live(host, &faulty);
    shoal(host, "deploy -p shop --rollback --yes");

    // The fix arrives during the pause.
    let fix = release(gitea, "3");
    gitea.check(&fix, "test", "failure");
    refused(
        &try_shoal(host, &format!("{SYNC} --resume")),
        "test has failed",
    );
    assert_live(host, "1");
    gitea.check(&fix, "test", "success");
    wait_live(host, &fix);

    // The fix already waits at the time of the rollback.
    let fix = release(gitea, "4");
    gitea.check(&fix, "test", "failure");
    wait_held(host, &fix, "test has failed");
    shoal(host, "deploy -p shop --rollback --yes");
    refused(
        &try_shoal(host, &format!("{SYNC} --resume")),
        "test has failed",
    );
    assert_live(host, "1");
    gitea.check(&fix, "test", "success");
    wait_live(host, &fix);
    assert_eq!(deployed(host), ["1", "2", "3", "4"]);
}

/// A preview has no exception for a local image, so this project uses a registry.
fn previewed(version: &str, keys: &str) -> String {
    let server = QUICK.replace("sleep 1000", "httpd -f");
    format!(
        "name: shop
x-environments:
  production: {{variables: {{DOMAIN: shop.test}}}}
  staging: {{variables: {{DOMAIN: staging.test}}}}
  preview: {{stack: 'shop-pr-*', data: staging, shared: [live.key], variables: {{DOMAIN: '${{COMPOSE_PROJECT_NAME}}.test'}}}}
volumes: {{data: }}
services:
  web: {{image: '{REGISTRY}/app:1', {server}, volumes: ['data:/data'], x-routes: ['${{DOMAIN}}:80'], environment: [RELEASE={version}, 'COLOR=${{COLOR:-none}}', 'BANK=${{BANK:-none}}'], {keys}}}
"
    )
}

/// Returns a host with staging, and with a production that has previews.
fn start_previews() -> (Host, Gitea, Registry) {
    let host = Host::local();
    let registry = Registry::start(&host, false);
    registry.push("app", "1");
    let gitea = Gitea::start(host.network(), "127.0.0.1", "stranger");
    gitea.git.write(".gitignore", "live.key");
    gitea.git.write("live.key", "production's key");
    gitea.git.write("compose.yaml", &previewed("1", ""));
    gitea.push("Release 1");
    gitea.connect(&host, "team");

    let script = "shoal project -p shop env set COLOR=red BANK=live
        shoal project -p shop-staging env set COLOR=green
        shoal deploy -qy --no-check --env staging
        shoal deploy -qy --no-check --env production
        shoal exec shop-staging_web sh -c 'echo staging >/data/rows'
        shoal project follow -y $(git remote get-url origin)#main --env production --interval 1s \
            --admin --store live.key --ignore-checks --previews --preview-data shop-staging";
    gitea.git.shell(&host, script).success(script);
    (host, gitea, registry)
}

/// Opens a pull request for `head`, and returns the name of its preview.
fn open(gitea: &Gitea, user: &str, head: &str) -> String {
    let pull = json!({"title": head, "head": head, "base": "main"});
    let pull = gitea.api(user, "POST repos/team/shop/pulls", &pull);
    format!("shop-pr-{}", pull["number"])
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_preview_follows_its_pull_request_with_a_copy_of_stagings_data() {
    let (host, gitea, _registry) = &start_previews();
    let push = |text: &str| {
        gitea.git.write("compose.yaml", text);
        gitea.push("Change the topic")
    };
    gitea.git.git(&["switch", "-c", "topic"]);
    let commit = push(&previewed("2", ""));
    let preview = open(gitea, "team", "topic");
    let exec = |line: &str| shoal(host, &format!("exec {preview}_web {line}"));

    let posted = gitea.wait_status(&commit, "success");
    assert_eq!(posted["target_url"], format!("https://{preview}.test"));
    contains_all(&exec("env"), &["RELEASE=2", "COLOR=green", "BANK=none"]);
    assert_eq!(exec("cat /data/rows"), "staging\n");

    exec("mv /data/rows /data/moved");
    gitea.wait_status(&push(&previewed("3", "")), "success");
    contains_all(&exec("env"), &["RELEASE=3"]);
    assert_eq!(exec("ls /data"), "moved\n");
    assert_eq!(shoal(host, "exec shop-staging_web ls /data"), "rows\n");

    let objects = || ["stack ls", "volume ls", "network ls"].map(|line| shoal(host, line));
    assert!(objects().iter().all(|list| list.contains(&preview)));
    gitea.api(
        "team",
        "PATCH repos/team/shop/pulls/1",
        &json!({"state": "closed"}),
    );
    let left = wait_for("the removal", objects, |all| {
        !all.concat().contains(&preview)
    });
    contains_all(&left[1], &["shop_data", "shop-staging_data"]);
    assert_live(host, "1");

    // A reopened pull request starts with a new copy.
    let commit = push(&previewed("5", ""));
    gitea.api(
        "team",
        "PATCH repos/team/shop/pulls/1",
        &json!({"state": "open"}),
    );
    gitea.wait_status(&commit, "success");
    assert_eq!(exec("ls /data"), "rows\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_preview_gets_neither_productions_data_nor_its_stored_files_or_access() {
    let (host, gitea, _registry) = &start_previews();
    refused(
        &try_shoal(host, "project -p shop follow -y --preview-data shop"),
        "previews cannot copy shop",
    );

    // A copy has further restrictions, which would hide those of the preview's role.
    let empty = |keys| previewed("2", keys).replace("data: staging, ", "");
    let cases = [
        (
            previewed("2", "").replace("data: staging", "data: production"),
            "fork=shop",
        ),
        (
            empty("secrets: [key]") + "secrets: {key: {file: live.key}}",
            "is not in the repository",
        ),
        (empty("cap_add: [NET_ADMIN]"), "cap=NET_ADMIN"),
    ];
    for (number, (text, error)) in cases.into_iter().enumerate() {
        let branch = format!("topic-{number}");
        gitea.git.git(&["switch", "-c", &branch, "main"]);
        gitea.git.write("compose.yaml", &text);
        let commit = gitea.push("Change the topic");
        let preview = open(gitea, "team", &branch);
        gitea.wait_status(&commit, "failure");
        let sync = try_shoal(host, &format!("project -p {preview} sync"));
        checkouts::fails_with(&sync, &[error]);
    }
    assert!(!shoal(host, "service ls").contains("shop-pr"));

    for (command, error) in [
        ("sync", "A preview gets no exceptions"),
        (
            "follow -y --allow cap=NET_ADMIN",
            "settings are those of shop",
        ),
        ("unfollow", "--previews=false"),
    ] {
        let output = try_shoal(host, &format!("project -p shop-pr-3 {command}"));
        checkouts::fails_with(&output, &[error]);
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_pull_request_of_a_user_without_write_access_gets_no_preview() {
    let (host, gitea, _registry) = &start_previews();
    let [_, existing, trusted] = ["forked", "existing", "trusted"].map(|branch| {
        gitea.git.git(&["switch", "-c", branch, "main"]);
        gitea.git.write("compose.yaml", &previewed(branch, ""));
        gitea.push(branch)
    });
    gitea.permit("stranger", "read");
    gitea.api("stranger", "POST repos/team/shop/forks", &json!({}));
    let label = json!({"name": "preview", "color": "#00aa00"});
    let label = gitea.api("team", "POST repos/team/shop/labels", &label);
    let add_label = |number: u32| {
        let line = format!("POST repos/team/shop/issues/{number}/labels");
        gitea.api("team", &line, &json!({"labels": [label["id"]]}));
    };

    open(gitea, "stranger", "stranger:forked");
    add_label(1);
    let second = open(gitea, "stranger", "existing");
    // The leader has seen the earlier pull requests when it deploys this one.
    let third = open(gitea, "team", "trusted");
    gitea.wait_status(&trusted, "success");
    assert_eq!(status(host)["Previews"], json!([third]));
    assert_eq!(status(host)["ForgeError"], Value::Null);

    // A maintainer's label admits a branch of the repository itself.
    add_label(2);
    gitea.wait_status(&existing, "success");
    assert_eq!(status(host)["Previews"], json!([second, third]));
    assert!(!shoal(host, "stack ls").contains("shop-pr-1"));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_new_leader_reports_a_deployment_without_repeating_it() {
    let mut cluster = Cluster::formed(3, 0);
    cluster.import("busybox:1", busybox_tar);
    let gitea = Gitea::start(
        cluster.client(),
        &cluster.client_addr().to_string(),
        "robot",
    );
    let leader = cluster.leader(0);
    let other = (leader + 1) % 3;

    // The token can read the checks, but cannot post a status yet.
    gitea.permit("robot", "read");
    let commit = release(&gitea, "1");
    gitea.check(&commit, "test", "success");
    let host = cluster.host(other);
    gitea.connect(host, "robot");
    gitea.follow(host, BUSYBOX).success("follow");
    let has_error = |now: &Value| now["ForgeError"].to_string().contains("failed to post");
    let before = wait_for("the refusal", || status(host), has_error);
    assert!(gitea.statuses(&commit).is_empty());

    cluster.host_mut(leader).kill_daemon();
    gitea.permit("robot", "write");
    cluster.wait_new_leader(other, leader);
    gitea.wait_status(&commit, "success");
    cluster.host_mut(leader).start();

    let host = cluster.host(other);
    shoal(host, SYNC);
    let after = wait_for(
        "the end of the error",
        || status(host),
        |now| !has_error(now),
    );
    assert_eq!(after["LastCommit"], before["LastCommit"]);
    assert_eq!(deployed(host), ["1"]);
    assert_eq!(gitea.statuses(&commit).len(), 1);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_hundred_unchanged_repositories_stay_far_below_githubs_rate_limit() {
    const REPOSITORIES: usize = 100;
    const POLLS: usize = 5;
    const URL: &str = "http://127.0.0.1:3000";
    const TIMEOUT: Duration = Duration::from_mins(8);

    let (host, git) = &checkouts::start();
    for number in 0..REPOSITORIES {
        git.write(&format!("app{number}/compose.yaml"), &format!(
            "x-environments: {{preview: {{stack: 'app{number}-pr-*'}}}}
services: {{web: {{image: 'busybox:1', network_mode: none, restart: always, deploy: {{replicas: 0}}}}}}"
        ));
    }
    git.push("Release 1");
    let (log, token) = (host.path("requests"), host.path("token"));
    let mut python = host.in_network("python3");
    python.args([&format!("{PROGRAMS}/github.py"), &log]);
    let _github = Server::start(python.current_dir(git.work()));
    fs::write(&token, "token").unwrap();
    let add = format!("forge add {URL} --kind github --insecure --token-file {token}");
    wait_for(
        "GitHub",
        || try_shoal(host, &add),
        |output| output.status.success(),
    );

    for number in 0..REPOSITORIES {
        shoal(
            host,
            &format!(
                "project -p app{number} follow {URL}/team/app{number}.git#main:app{number} -dy --interval 5s --previews {BUSYBOX}"
            ),
        );
    }
    for number in 0..REPOSITORIES {
        shoal(host, &format!("project -p app{number} sync"));
    }

    let requests = || fs::read_to_string(&log).unwrap();
    let wait_polls = |start: usize, polls: usize| {
        let fewest = || {
            let text = requests().split_off(start);
            let count = |number| text.matches(&format!("/app{number}/pulls")).count();
            (0..REPOSITORIES).map(count).min()
        };
        wait_up_to(TIMEOUT, "the polls", fewest, |count| *count >= Some(polls));
        requests().split_off(start)
    };
    // The last statuses are posted during one further poll.
    wait_polls(requests().len(), 1);
    let setup = requests();
    let idle = wait_polls(setup.len(), POLLS);

    let counted = |text: &str| text.lines().filter(|line| !line.starts_with("304")).count();
    for (name, text) in [("setup", &setup), ("idle", &idle)] {
        eprintln!(
            "{name}: {} of {} requests count",
            counted(text),
            text.lines().count()
        );
    }
    assert!(setup.matches("201 ").count() >= REPOSITORIES, "{setup}");
    assert!(counted(&idle) * 60 / POLLS <= 500, "{idle}");
}
