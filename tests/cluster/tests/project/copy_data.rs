//! `shoal project copy-data`.

use std::fs;

use cluster_tests::{
    Cluster, Host, binary,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::{
    fork_points::init_backups,
    previews::{Job, deploy},
};

/// `db` serves its volume, and works only with its own password in it. `web` records in `seen`
/// whether it has ever found personal data.
const PROJECT: &str = r"
x-common: &common
  image: busybox:1
  restart: always
  stop_grace_period: 0s
  environment: {PASSWORD: OWN}
  deploy: {update_config: {monitor: 200ms}, placement: {constraints: [node.hostname==NODE]}}
services:
  db:
    <<: *common
    command: sh -c 'test -e /data/password || echo $$PASSWORD >/data/password; grep -qx $$PASSWORD /data/password && exec httpd -f -p 80 -h /data'
    healthcheck: {test: 'wget -qO- http://127.0.0.1/password', interval: 100ms}
    volumes: ['data:/data']
  web:
    <<: *common
    command: sh -c 'until wget -qO- http://db/rows >>/own/seen; do sleep 0.1; done; exec sleep 1000'
    depends_on: {db: {condition: service_healthy}}
    pre_start: [{command: sh -c 'wget -qO- http://db/password >/uploads/migrated'}]
    volumes: ['uploads:/uploads', 'own:/own']
volumes: {data: , uploads: , own: }
";

const RULE: &str = "
x-copy-data:
  from: shop
  keep: own
  steps:
    - {service: web, command: 'cat /uploads/migrated >/uploads/scrubbed; rm /uploads/passport'}
    - {service: db, command: 'sed -i s/alice/nobody/ /data/rows; RESET'}
";
const RESET: &str = "echo $$PASSWORD >/data/password";

fn release(host: &Host, stack: &str, node: &str, rule: &str) {
    let text = PROJECT.replace("OWN", stack).replace("NODE", node) + rule;
    shoal(host, &(deploy(host, stack, &text) + " --no-check"));
}

fn sh(host: &Host, stack: &str, service: &str, script: &str) -> String {
    let exec = || {
        host.try_shoal(&[
            "project", "-p", stack, "exec", "-T", service, "sh", "-c", script,
        ])
    };
    wait_for("the task", exec, |output| output.status.success()).stdout
}

fn fill(host: &Host) {
    sh(host, "shop", "db", "echo alice >/data/rows");
    sh(
        host,
        "shop",
        "web",
        "touch /uploads/passport /uploads/logo /own/production",
    );
    sh(host, "staging", "db", "echo test >/data/rows");
}

fn wait_without_forks(host: &Host) {
    let volumes = || shoal(host, "volume ls --cluster") + &shoal(host, "volume ls");
    wait_for("the removal of the copy", volumes, |all| {
        !all.contains("-TRY-")
    });
}

#[test]
fn staging_gets_only_the_prepared_data_of_a_project_on_another_node() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    cluster.hosts().iter().for_each(load_busybox);
    let rule = RULE.replace("RESET", RESET);
    release(host, "shop", "node1", &rule);
    release(host, "staging", "node2", "");
    fill(host);

    let copy = "project copy-data shop staging --yes";
    refused(&try_shoal(host, copy), "from: shop");
    release(host, "staging", "node2", &rule);
    refused(
        &try_shoal(host, "project copy-data staging shop --yes"),
        "seem to be swapped",
    );
    refused(
        &try_shoal(host, &format!("{copy} --keep upload")),
        "does not mount it",
    );

    let other = Job::enable(host, "--stack staging --name other");
    refused(&other.run(host, copy), "--allow fork=shop");
    let job = Job::enable(host, "--stack staging --allow fork=shop");
    contains_all(
        &job.ok(host, copy),
        &[
            "Replace volume staging_data with shop_data",
            "Keep staging_own",
            "run step 1 of db, start db, run pre_start of web, run step 1 of web",
            "Copied the data of shop to staging",
        ],
    );

    assert_eq!(
        sh(host, "staging", "db", "cat /data/rows /data/password"),
        "nobody\nstaging\n"
    );
    let files = "ls /uploads; ls /own; cat /uploads/scrubbed";
    assert_eq!(
        sh(host, "staging", "web", files),
        "logo\nmigrated\nscrubbed\nseen\nstaging\n"
    );
    let seen = sh(
        host,
        "staging",
        "web",
        "grep -q nobody /own/seen && cat /own/seen",
    );
    assert!(!seen.contains("alice"), "{seen}");
    assert_eq!(
        sh(host, "shop", "db", "cat /data/rows /data/password"),
        "alice\nshop\n"
    );
    contains_all(
        &shoal(host, "project -p staging history"),
        &["copy-of-shop"],
    );
    wait_without_forks(host);

    let undo = "project -p staging restore --undo --data-only --yes";
    refused(&other.run(host, undo), "only its own last copy");
    job.ok(host, undo);
    assert_eq!(sh(host, "staging", "db", "cat /data/rows"), "test\n");
}

#[test]
fn a_failed_step_changes_nothing_and_a_broken_target_is_put_back() {
    let host = &Host::local();
    load_busybox(host);
    let node = shoal(host, "node ls --format {{.Hostname}}");
    let release = |stack, rule: &str| release(host, stack, node.trim(), rule);
    let rule = |command: &str| {
        format!("x-copy-data: {{from: shop, steps: [{{service: db, command: '{command}'}}]}}")
    };
    release("shop", "");
    release(
        "staging",
        &RULE.replace("RESET", &format!("echo no such table; false; {RESET}")),
    );
    fill(host);

    let copy = "project copy-data shop staging --yes --timeout 5";
    let directory = host.path("project-staging");
    let file = format!("{directory}/compose.yaml");
    fs::write(
        &file,
        fs::read_to_string(&file)
            .unwrap()
            .replace("false;", "true;"),
    )
    .unwrap();
    let mut beside = host.in_network(binary());
    beside
        .current_dir(directory)
        .args(["--host", &host.socket()]);
    let undeployed = beside.args(copy.split(' ')).output().unwrap();
    contains_all(
        &String::from_utf8_lossy(&undeployed.stderr),
        &["Deploy staging first"],
    );

    let before = host.wait_running("staging_db", 1);
    let failed = try_shoal(host, copy);
    refused(&failed, "staging was not changed");
    assert!(!failed.stderr.contains("service logs"), "{failed:?}");
    contains_all(&(failed.stdout + &failed.stderr), &["no such table"]);
    assert_eq!(host.wait_running("staging_db", 1), before);
    wait_without_forks(host);

    // The copy has no step that needs the database, so only the target finds the wrong password.
    let text = PROJECT
        .replace("OWN", "staging")
        .replace("NODE", node.trim())
        .replace("pre_start", "x-unused");
    shoal(
        host,
        &(deploy(host, "staging", &(text + &rule("true"))) + " --no-check"),
    );
    refused(&try_shoal(host, copy), "staging has its own data again.");
    assert_eq!(sh(host, "staging", "db", "cat /data/rows"), "test\n");

    init_backups(host);
    shoal(host, "backup run");
    sh(host, "shop", "db", "echo later >/data/rows");
    release("staging", &rule(RESET));
    contains_all(
        &shoal(host, &format!("{copy} --at 0s")),
        &["The data is from point"],
    );
    assert_eq!(sh(host, "staging", "db", "cat /data/rows"), "alice\n");
    wait_without_forks(host);
}
