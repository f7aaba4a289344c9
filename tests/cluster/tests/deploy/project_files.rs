//! `shoal deploy` ships a project's files, and keeps its data.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};
use serde_json::json;

use crate::access::deploy_tokens::{Holder, manager, spec};

const COMPOSE: &str = r"
services:
  web:
    image: busybox:1
    command: sleep 1000
    user: '33'
    restart: always
    stop_grace_period: 0s
    volumes: [./conf:/etc/web, ./key:/etc/web/tls/key:ro, ./data:/data, ./data/new:/new, /own]
    deploy:
      update_config: {monitor: 100ms}
      placement: {constraints: [node.role==worker]}
";

fn write(host: &Host, name: &str, text: &str, mode: u32) {
    let path = host.path(&format!("shop/{name}"));
    fs::create_dir_all(Path::new(&path).parent().unwrap()).unwrap();
    fs::write(&path, text).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn deploy_line(host: &Host) -> String {
    format!("deploy --yes -f {}", host.path("shop/compose.yaml"))
}

fn inside(host: &Host, task: &str, script: &str) -> String {
    host.shoal(&["exec", task, "sh", "-c", script])
}

#[test]
fn a_rollback_restores_project_files_without_reverting_application_data() {
    let mut cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    let run = |script| inside(host, "shop_web", script);
    load_busybox(host);
    write(host, "compose.yaml", COMPOSE, 0o644);
    write(host, "key", &"k".repeat(600_000), 0o600);
    write(host, "conf/.wh.empty", "", 0o755);
    let deploy = |version: &str| {
        write(host, "conf/version", version, 0o644);
        write(host, "data/rows", version, 0o644);
        shoal(host, &deploy_line(host))
    };

    contains_all(
        &deploy("1"),
        &["Ship ./key", "600kB", "keeps its own writes"],
    );
    assert_eq!(
        run(
            "cd /etc/web; stat -c '%a %u %s' tls/key .wh.empty; touch tls/key 2>&1; find version -mtime -1"
        ),
        "600 33 600000\n755 33 0\ntouch: tls/key: Read-only file system\nversion\n"
    );
    run("printf a >>/data/rows && printf b >/new/row && printf d >/etc/web/own");
    contains_all(&deploy("1"), &["No changes"]);

    write(host, "data/rows", "2", 0o644);
    let refusal = try_shoal(host, &deploy_line(host)).stderr;
    contains_all(&refusal, &["changed ./data/rows"]);
    assert!(!refusal.contains("shoal login"), "{refusal}");

    let keeping = format!("{COMPOSE}x-shoal-mounts: {{./data: keep}}");
    write(host, "compose.yaml", &keeping, 0o644);
    deploy("2");
    deploy("3");
    let read = "cat /etc/web/version /data/rows /data/new/row /etc/web/own";
    assert_eq!(run(read), "31abd");

    // Now only the deployment history refers to the first version.
    for host in cluster.hosts() {
        shoal(host, "image prune --all --force");
    }
    shoal(host, &format!("{} --rollback 1", deploy_line(host)));
    assert_eq!(run(read), "11abd");

    host.shoal(&[
        "exec",
        "--user",
        "0",
        "shop_web",
        "sh",
        "-c",
        "printf c >/own/row",
    ]);
    cluster.host_mut(1).cut_power();
    cluster.host_mut(1).boot();
    let files = || try_shoal(cluster.host(0), &format!("exec shop_web {read} /own/row")).stdout;
    wait_for("the files after a reboot", files, |text| text == "11abdc");
}

#[test]
fn the_old_tasks_last_write_to_a_replaced_file_is_kept() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    load_busybox(host);
    let text = COMPOSE
        .replace(
            "./conf:/etc/web, ./key:/etc/web/tls/key:ro, ./data:/data, ./data/new:/new, /own",
            "./web.conf:/web.conf",
        )
        .replace(
            "sleep 1000",
            r#"sh -c 'trap "printf x >>/web.conf; exit" TERM; sleep 1000 & wait'"#,
        )
        .replace("period: 0s", "period: 1m");
    write(host, "compose.yaml", &text, 0o644);

    for version in ["1", "2"] {
        write(host, "web.conf", version, 0o644);
        shoal(host, &deploy_line(host));
    }
    let read = || try_shoal(host, "exec shop_web cat /web.conf").stdout;
    wait_for("both changes", read, |text| text == "2x");
}

#[test]
fn a_conflict_with_a_stopped_service_is_not_a_success() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    load_busybox(host);
    let text = COMPOSE.replace(", ./data:/data, ./data/new:/new, /own", "");
    write(host, "compose.yaml", &text, 0o644);
    write(host, "conf/version", "1", 0o644);
    shoal(host, &deploy_line(host));
    inside(host, "shop_web", "printf b >>/etc/web/version");
    shoal(host, "project -p shop stop");

    write(host, "conf/version", "2", 0o644);
    let error = try_shoal(host, &deploy_line(host)).refusal("deploy");
    contains_all(
        &error,
        &["shop_web runs, but without some of the deployed files"],
    );
    assert_eq!(inside(host, "shop_web", "cat /etc/web/version"), "1b");
}

#[test]
fn a_failed_or_conflicting_update_leaves_the_running_task_its_files() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    let run = |script| inside(host, "shop_web", script);
    load_busybox(host);
    let deploy = |version: &str, command: &str, settings: &str| {
        let text = COMPOSE.replace(", ./data:/data, ./data/new:/new, /own", "");
        let text = text.replace("sleep 1000", command) + settings;
        write(host, "compose.yaml", &text, 0o644);
        write(host, "conf/version", version, 0o644);
        let output = try_shoal(host, &deploy_line(host));
        output.stdout + &output.stderr
    };
    deploy("1", "sleep 1000", "");
    let first = run("printf a >/etc/web/own; hostname");
    let read = || run("hostname; cat /etc/web/version /etc/web/own");

    deploy("2", "/missing", "");
    wait_for("the first version", read, |text| {
        *text == format!("{first}1a")
    });

    run("printf b >>/etc/web/version");
    contains_all(&deploy("3", "sleep 1000", ""), &["changed ./conf/version"]);
    assert_eq!(read(), format!("{first}1ba"));

    deploy("3", "sleep 1000", "x-shoal-mounts: {./conf: replace}");
    assert!(read().ends_with("\n3a"));
}

#[test]
fn a_deploy_token_can_use_only_its_own_project_files() {
    let host = manager();
    load_busybox(&host);
    let holder = Holder::new(&host, "ci", &["image=busybox"]);
    let compose = COMPOSE.replace("==worker", "==manager");
    write(
        &host,
        "compose.yaml",
        &format!("{compose}x-shoal-mounts: {{./key: files}}"),
        0o644,
    );
    write(&host, "key", "secret", 0o600);
    write(&host, "conf/a", "", 0o644);

    holder.shoal(&deploy_line(&host)).success("shoal deploy");
    assert_eq!(
        inside(&host, "shop_web", "touch /data/a && cat /etc/web/tls/key"),
        "secret"
    );
    let upload = holder.post("/project-files?stack=blog", &json!({}));
    assert!(upload.ends_with(" 403"), "{upload}");

    shoal(
        &host,
        &format!("{} --project-name blog", deploy_line(&host)),
    );
    let blog = host.api("GET", "/services/blog_web", None);
    let mounts = blog["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"]
        .as_array()
        .unwrap();
    let id = mounts
        .iter()
        .find_map(|mount| mount["VolumeOptions"]["Labels"]["shoal.files"].as_str())
        .unwrap();
    let labels = json!({"shoal.path": "./key", "shoal.files": id});
    let mount = json!({"Type": "volume", "Target": "/key", "VolumeOptions": {"Labels": labels}});
    for (name, container) in [
        (
            "shop_mount",
            json!({"Image": "busybox:1", "Mounts": [mount]}),
        ),
        ("shop_run", json!({"Image": format!("busybox@{id}")})),
    ] {
        let changes = json!({"Mode": {"Replicated": {"Replicas": 1}}, "TaskTemplate": {"ContainerSpec": container}});
        let created = holder.post("/services/create", &spec(name, &changes));
        assert!(created.ends_with(" 201"), "{created}");
        let tasks = || try_shoal(&host, &format!("service ps --no-trunc {name}")).stdout;
        wait_for("the task to be rejected", tasks, |text| {
            text.contains("access denied")
        });
    }
}

#[test]
fn an_anonymous_volume_is_kept_when_its_task_is_replaced() {
    let mut cluster = Cluster::formed(1, 2);
    let host = cluster.host(0);
    load_busybox(host);
    write(host, "Dockerfile", "FROM busybox:1\nVOLUME /db\n", 0o644);
    // A task logs its version when it starts, and a dot when it has stopped.
    let deploy = |version: u32, is_compose: bool| {
        let service = json!({
            "build": ".",
            "command": ["sh", "-c", format!("trap 'sleep 0.3; printf . >>/db/log; exit' TERM; printf {version} >>/db/log; sleep 1000 & wait")],
            "deploy": {
                "labels": {"shoal.compose": is_compose.to_string()},
                "placement": {"constraints": ["node.role==worker"]},
                "restart_policy": {"condition": "any", "delay": "0s"},
                "update_config": {"monitor": "100ms"},
            },
        });
        write(
            host,
            "compose.yaml",
            &json!({"services": {"db": service}}).to_string(),
            0o644,
        );
        shoal(host, &deploy_line(host))
    };
    let has_log = |expected: &str| {
        let log = || try_shoal(host, "exec shop_db cat /db/log").stdout;
        wait_for(expected, log, |log| log == expected);
    };
    let node = || {
        let name = cluster.wait_running(0, "shop_db", 1).remove(0).node;
        (1..3).find(|i| Cluster::hostname(*i) == name).unwrap()
    };

    // The first task has its own volume, like a task of release 0.3.0.
    deploy(1, false);
    has_log("1");
    contains_all(&deploy(2, true), &["Anonymous volumes of shop_db (/db)"]);
    has_log("1.2");

    let first = node();
    let container = shoal(cluster.host(first), "ps --quiet");
    shoal(cluster.host(first), &format!("kill {}", container.trim()));
    has_log("1.22");
    shoal(
        cluster.host(first),
        &format!("cp {}:/db/log {}", container.trim(), host.path("log")),
    );

    let id = cluster.node_id(first);
    shoal(host, &format!("node update --availability drain {id}"));
    has_log("1.22.2");
    shoal(host, &format!("node update --availability active {id}"));

    let second = node();
    cluster.host_mut(second).cut_power();
    let status = || try_shoal(cluster.host(0), "status").stdout;
    wait_for("the loss to be reported", status, |text| {
        text.contains("shop_db.anonymous-")
    });
    cluster.host_mut(second).boot();
}
