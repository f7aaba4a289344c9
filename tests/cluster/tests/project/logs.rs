//! Kept logs and `project logs`.

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use crate::access::deploy_tokens::{Holder, manager};

/// Creates the service `STACK_NAME` in its stack, and returns its ID.
pub(super) fn service(host: &Host, name: &str, flags: &str, script: &str) -> String {
    let (stack, _) = name.split_once('_').unwrap();
    let line = format!(
        "service create --detach --no-resolve-image --stop-grace-period 0s --restart-delay 100ms \
         --name {name} --label com.docker.stack.namespace={stack} {flags} busybox:1 sh -c"
    );
    let words: Vec<&str> = line.split_whitespace().chain([script]).collect();
    host.shoal(&words).trim().to_owned()
}

#[track_caller]
pub(super) fn logs(host: &Host, flags: &str) -> String {
    shoal(
        host,
        &format!("project -p shop logs --no-log-prefix {flags}"),
    )
}

#[track_caller]
pub(super) fn wait_logged(host: &Host, text: &str) {
    let read = || {
        try_shoal(
            host,
            &format!("project -p shop logs --tail 1 --grep {text}"),
        )
    };
    wait_for(text, read, |log| {
        log.status.success() && !log.stdout.is_empty()
    });
}

#[test]
fn logs_outlive_their_tasks_within_their_stack() {
    let host = manager();
    load_busybox(&host);
    shoal(&host, "swarm update --task-history-limit 1");
    let other = service(&host, "other_web", "", "echo private; sleep 999");
    service(
        &host,
        "shop_web-pre-start-1",
        "--mode replicated-job",
        r#"echo 'Applied "0001"' >&2"#,
    );
    wait_logged(&host, "Applied");
    shoal(&host, "service rm shop_web-pre-start-1");

    let crash = "echo >> /v/n; n=$(wc -l < /v/n); echo run$n; [ $n = 5 ] && sleep 999";
    service(&host, "shop_web", "--mount source=runs,target=/v", crash);
    wait_logged(&host, "run5");
    let listed = || shoal(&host, "service logs --raw shop_web");
    wait_for("the first task's removal", listed, |log| {
        !log.contains("run1")
    });

    let all = "Applied \"0001\"\nrun1\nrun2\nrun3\nrun4\nrun5\n";
    assert_eq!(logs(&host, "web --since 2d"), all);
    assert_eq!(logs(&host, "--tail 2 -i --grep ^RUN[1-3]$"), "run2\nrun3\n");
    assert_eq!(logs(&host, "--grep stdout"), "");
    let dated = shoal(&host, "project -p shop logs -t --grep run2");
    let time = dated.strip_suffix(" web.1 | run2\n").unwrap();
    assert_eq!(
        shoal(
            &host,
            &format!("service logs --raw --until {time} shop_web")
        ),
        "run1\nrun2\n"
    );
    contains_all(
        &shoal(&host, "service logs --grep 1 shop_web"),
        &["shop_web.1.", "| run1\n"],
    );

    for (line, message) in [
        ("shop logs --grep (", "unclosed group"),
        ("shop logs wbe", "has no service \"wbe\""),
        ("shop logs --tail few", "invalid --tail"),
        ("shop logs --since 1h --until 2h", "later than until"),
        ("shpo logs", "is not deployed"),
    ] {
        refused(&try_shoal(&host, &format!("project -p {line}")), message);
    }

    let holder = Holder::new(&host, "ci", &[]);
    assert_eq!(
        holder.shoal("project -p shop logs --no-log-prefix").stdout,
        all
    );
    refused(&holder.shoal("project -p other logs"), "access denied");
    refused(
        &holder.shoal("project -p shop logs other_web"),
        "has no service",
    );
    let by_id = holder.post_with(
        &["-X", "GET"],
        &format!("/swarm/logs?service-id={other}"),
        &serde_json::Value::Null,
    );
    assert!(
        by_id.contains("CaughtUp") && !by_id.contains("private"),
        "{by_id}"
    );
    assert_eq!(shoal(&host, "project -p other logs"), "web.1 | private\n");

    shoal(&host, "project -p shop rm --volumes --yes");
    service(&host, "shop_web", "", "echo successor; sleep 999");
    wait_logged(&host, "successor");
    assert_eq!(logs(&host, "web"), "successor\n");
}
