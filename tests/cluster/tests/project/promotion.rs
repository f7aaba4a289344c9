//! `shoal deploy --from` and `shoal project follow --from`: production takes staging's images.

use cluster_tests::{
    Cluster, GitServer, Host, REGISTRY, Registry, busybox_tar,
    line::{contains_all, refused, shoal},
    wait_for,
};

use super::{
    checkouts::{BUSYBOX, QUICK, SYNC, start},
    follow::status,
    image_updates::publish,
    previews::Job,
};

const STAGE: &str = "shoal deploy -qy --env staging";
const PROMOTE: &str = "shoal deploy -y --env production --from staging";

/// Commits a project whose image differs with each build that does not come from the cache.
fn release(git: &GitServer, version: &str) -> String {
    git.write(".gitignore", "stamp");
    git.write("Dockerfile", &format!(
        "FROM busybox:1\nARG FLAVOR\nENV RELEASE={version}\nCOPY . /app\nRUN cat /proc/sys/kernel/random/uuid >/built"
    ));
    git.write(
        "compose.yaml",
        "name: shop
x-environments: {production: {}, staging: {}}
services:
  web:
    build: {context: ., args: {FLAVOR: '${FLAVOR:-plain}'}}
    command: sleep 1000
    restart: always
    stop_grace_period: 0s
    pre_start: [{command: cat /built}]
    deploy: {mode: global, update_config: {monitor: 100ms}}
",
    );
    git.push(&format!("Release {version}"))
}

fn image_id(host: &Host, service: &str) -> String {
    let line =
        format!("service inspect -f {{{{.Spec.TaskTemplate.ContainerSpec.Image}}}} {service}");
    shoal(host, &line)
        .trim()
        .split_once('@')
        .unwrap()
        .1
        .to_owned()
}

#[test]
fn production_runs_stagings_image_on_each_node_and_outlives_staging() {
    let mut cluster = Cluster::new(2);
    cluster.keep_default_bridges();
    cluster.form(1);
    cluster.import("busybox:1", busybox_tar);
    let host = cluster.host(0);
    let git = GitServer::start(host.network(), "127.0.0.1");
    let assert_runs = |built: &str| {
        cluster.wait_running(0, "shop_web", 2);
        for node in cluster.hosts() {
            let id = shoal(node, "ps -q --filter name=shop_web");
            assert_eq!(shoal(node, &format!("exec {id} cat /built")), built);
        }
    };

    let [first, second] = ["1", "2"].map(|number| {
        release(&git, number);
        git.shell(host, STAGE).success("stage");
        let built = shoal(host, "project -p shop-staging exec web cat /built");
        // Git ignores this file, but a build would not find its result in the cache.
        git.write("stamp", number);
        git.shell(host, PROMOTE).success("promote");

        assert_eq!(
            image_id(host, "shop_web"),
            image_id(host, "shop-staging_web")
        );
        assert_runs(&built);
        let origin = format!("deployment {number} of shop-staging");
        contains_all(&shoal(host, "project -p shop history"), &[&origin]);
        let details = shoal(host, &format!("project -p shop history {number}"));
        contains_all(&details, &[&origin, built.trim()]);
        built
    });
    assert_ne!(first, second);

    shoal(host, "stack rm --volumes --yes shop-staging");
    wait_for(
        "the removal",
        || shoal(host, "stack ls"),
        |all| !all.contains("staging"),
    );
    for node in cluster.hosts() {
        shoal(node, "image prune --all --force");
    }
    shoal(host, "service update --force shop_web");
    assert_runs(&second);
    shoal(host, "deploy -p shop --rollback --yes");
    assert_runs(&first);
}

#[test]
fn a_promotion_with_other_inputs_or_without_access_changes_nothing() {
    let (host, git) = &start();
    let ok = |script: &str| git.shell(host, script).success(script);
    release(git, "1");
    refused(
        &git.shell(host, PROMOTE),
        "has no deployment of shop-staging",
    );
    ok(&format!("{STAGE}; {PROMOTE}"));
    let state = || {
        let history = shoal(host, "project -p shop history --format {{.Number}}");
        (
            image_id(host, "shop_web"),
            host.task_pids("shop_web"),
            history,
        )
    };
    let before = state();
    let is_refused = |prefix: &str, message: &str| {
        refused(&git.shell(host, &format!("{prefix} {PROMOTE}")), message);
        assert_eq!(state(), before);
    };

    release(git, "2");
    is_refused("", "Check out that commit");
    ok(STAGE);
    is_refused("FLAVOR=sweet", "the build argument FLAVOR of web differs");
    is_refused(
        "echo >>Dockerfile;",
        "this checkout has uncommitted changes",
    );
    is_refused(
        &format!("{STAGE}; git checkout .;"),
        "was deployed with uncommitted changes",
    );
    ok(STAGE);
    is_refused(
        "shoal service update -q --image busybox:1 shop-staging_web;",
        "was changed after its deployment",
    );
    ok(STAGE);

    let promote = format!(
        "deploy -y -f {}/compose.yaml --env production --from staging",
        git.work().display()
    );
    refused(
        &Job::enable(host, "--stack shop").run(host, &promote),
        "shop-staging",
    );
    assert_eq!(state(), before);
    Job::enable(host, "--stack shop,shop-staging").ok(host, &promote);
    assert_eq!(
        image_id(host, "shop_web"),
        image_id(host, "shop-staging_web")
    );
}

#[test]
fn a_promoted_registry_image_keeps_stagings_digest_when_its_tag_has_moved() {
    let (host, git) = &start();
    let registry = Registry::start(host, false);
    let tested = publish(&registry, "app", "1");
    git.write("compose.yaml", &format!(
        "name: shop\nx-environments: {{production: {{}}, staging: {{}}}}\nservices: {{web: {{image: {REGISTRY}/app, {QUICK}}}}}"
    ));
    git.push("Release");
    git.shell(host, STAGE).success("stage");

    assert_ne!(publish(&registry, "app", "2"), tested);
    git.shell(host, PROMOTE).success("promote");
    assert_eq!(image_id(host, "shop_web"), tested);
    contains_all(&shoal(host, "exec shop_web env"), &["VERSION=1"]);

    // Production also takes a new digest of the tag that it already runs.
    git.shell(host, &format!("{STAGE} --pull")).success("stage");
    publish(&registry, "app", "3");
    git.shell(host, PROMOTE).success("promote");
    contains_all(&shoal(host, "exec shop_web env"), &["VERSION=2"]);
}

#[test]
fn a_followed_production_waits_until_staging_runs_the_commit() {
    let (host, git) = &start();
    let assert_promoted = |version: &str| {
        assert_eq!(
            image_id(host, "shop_web"),
            image_id(host, "shop-staging_web")
        );
        contains_all(
            &shoal(host, "exec shop_web env"),
            &[&format!("RELEASE={version}")],
        );
    };
    release(git, "1");
    git.shell(host, STAGE).success("stage");
    let flags = [
        &BUSYBOX[..],
        &["--env", "production", "--from", "shop-staging"],
    ]
    .concat();
    git.follow(host, "shop", "#main", &flags).success("follow");
    assert_promoted("1");

    let commit = release(git, "2");
    wait_for(
        "the gate",
        || status(host),
        |now| now["Reason"] == "shop-staging does not run it",
    );
    assert_promoted("1");

    git.shell(host, STAGE).success("stage");
    wait_for(
        "the promotion",
        || status(host),
        |now| now["Head"] == commit && now["Phase"] == "current",
    );
    assert_promoted("2");

    // Staging now follows the repository too.
    let flags = [&BUSYBOX[..], &["--env", "staging"]].concat();
    git.follow(host, "shop-staging", "#main", &flags)
        .success("follow");
    release(git, "3");
    shoal(host, SYNC);
    assert_promoted("3");
}
