//! The audit log records changes and denials, and `shoal audit` merges the managers' logs.

use std::fs;

use cluster_tests::{
    Cluster,
    line::{contains_all, refused, shoal, try_shoal},
};
use serde_json::json;

use crate::access::deploy_tokens::{Holder, manager, spec};

const AUDIT: &str = "audit --format {{.Caller}}|{{.Action}}|{{.Object}}|{{.Outcome}}";

#[test]
fn the_audit_entry_for_an_exec_contains_the_task_name() {
    let host = manager();
    shoal(&host, "service create -d --name web shoal/hello");
    host.wait_running("web", 1);
    let id = shoal(&host, "ps -q --no-trunc");
    let path = format!("/containers/{}/exec", id.trim());
    for (token, allowed) in [("with-exec", &["exec"][..]), ("without-exec", &[])] {
        Holder::new(&host, token, allowed).post(&path, &json!({"Cmd": ["/hello"]}));
        let line = format!("{AUDIT} --filter object=web.1. --filter token={token}");
        contains_all(&shoal(&host, &line), &["/exec|web.1."]);
    }
}

#[test]
fn the_audit_log_records_changes_and_denials() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);
    let env = json!({"TaskTemplate": {"ContainerSpec": {"Env": ["KEY=hunter2"]}}});
    assert!(
        ci.post("/services/create", &spec("shop_web", &env))
            .ends_with(" 201")
    );
    ci.shoal("service ls").success("service ls");
    ci.shoal("service update -d --env-add A=1 shop_web")
        .success("service update");
    refused(
        &ci.shoal("service update -d --cap-add SYS_ADMIN shop_web"),
        "access denied",
    );
    refused(&ci.shoal("audit"), "access denied");
    let stranger = Holder {
        host: &host,
        token: "guess".to_owned(),
    };
    assert!(
        stranger
            .post("/services/create", &json!({}))
            .ends_with(" 401")
    );

    let all = shoal(&host, AUDIT);
    contains_all(
        &all,
        &[
            "uid 0|POST /swarm/tokens/create|ci|ok\n",
            "127.0.0.1|POST /services/create||denied\n",
        ],
    );
    let expected = "token ci|POST /services/create|shop_web|ok\n\
                    token ci|POST /services/{id}/update|shop_web|ok\n\
                    token ci|POST /services/{id}/update|shop_web|denied\n";
    assert_eq!(
        shoal(
            &host,
            &format!("{AUDIT} --filter token=ci --filter object=shop_")
        ),
        expected
    );
    assert_eq!(
        shoal(&host, &format!("{AUDIT} --tail 1")).lines().count(),
        1
    );
    assert_eq!(shoal(&host, &format!("{AUDIT} --until 1h")), "");
    let path = format!("{}/audit/actions.log", host.data_root());
    let lines = fs::read_to_string(&path).unwrap();
    assert!(
        !lines.contains("hunter2") && !lines.contains(&ci.token),
        "{lines}"
    );

    fs::remove_file(&path).unwrap();
    fs::create_dir(&path).unwrap();
    refused(
        &ci.shoal("service rm shop_web"),
        "cannot write its audit log",
    );
    shoal(&host, "service update -d --env-add A=2 shop_web");
    fs::remove_dir(&path).unwrap();
    ci.shoal("service rm shop_web").success("service rm");

    let tokens = host.api("GET", "/swarm/tokens", None);
    let id = tokens[0]["ID"].as_str().unwrap();
    host.api("DELETE", &format!("/swarm/tokens/{id}"), None);
    contains_all(&shoal(&host, AUDIT), &["DELETE /swarm/tokens/{id}|ci|ok\n"]);
}

#[test]
fn queued_audit_entries_are_written_at_shutdown() {
    let mut host = manager();
    shoal(&host, "network create --driver overlay last");
    host.stop_daemon();
    let lines = fs::read_to_string(format!("{}/audit/actions.log", host.data_root())).unwrap();
    contains_all(&lines, &[r#""Object":"last""#]);
}

#[test]
fn the_audit_logs_of_all_managers_are_merged() {
    let mut cluster = Cluster::formed(3, 0);
    for i in 0..3 {
        shoal(
            cluster.host(i),
            &format!("network create --driver overlay net{i}"),
        );
    }
    let line = "audit --filter object=net --format {{.Node}}:{{.Object}}";
    let entry = |i: usize| format!("{}:net{i}\n", Cluster::hostname(i));
    assert_eq!(shoal(cluster.host(1), line), [0, 1, 2].map(entry).concat());

    let leader = cluster.leader(0);
    let lost = (leader + 1) % 3;
    cluster.host_mut(lost).kill_daemon();
    let partial = try_shoal(cluster.host(leader), line);
    refused(&partial, &Cluster::hostname(lost));
    assert_eq!(partial.stdout.lines().count(), 2, "{partial:?}");

    // Without this manager, the others wait for a quorum when they leave the swarm.
    cluster.host_mut(lost).start();
    cluster.wait_ready(lost, 3);
}

#[test]
fn a_period_is_listed_whole_and_a_shortened_list_says_so() {
    let host = manager();
    for number in 0..101 {
        host.api(
            "POST",
            "/configs/create",
            Some(&json!({"Name": format!("c{number}"), "Data": "eA=="})),
        );
    }

    let list = |options: &str| {
        let output = try_shoal(&host, &format!("{AUDIT} --filter object=c{options}"));
        (
            output.stdout.lines().count(),
            output.stderr.contains("Only the newest"),
        )
    };
    assert_eq!(list(" --since 1d"), (101, false));
    assert_eq!(list(""), (100, true));
    assert_eq!(list(" --tail 5"), (5, false));
}
