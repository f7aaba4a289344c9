//! Alerts, from the command line to the receiver.

use cluster_tests::{
    Alertmanager, Cluster, Host, Webhook,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

#[test]
fn alerts_are_delivered_in_every_format() {
    let host = &Host::local();
    // The timers of alerts scale with the heartbeat period.
    shoal(host, "swarm update --dispatcher-heartbeat 1s");
    let hook = Webhook::start(host.network()).unwrap();
    let origin = format!("http://127.0.0.1:{}", hook.port());
    for (name, flags) in [
        ("json", "--header X-Key:hunter2"),
        ("slack", "--format slack"),
        ("text", "--format text"),
        ("discord", "--format discord"),
        ("teams", "--format teams"),
        ("shop", "--stack shop"),
        ("pulse", "--interval 1s --heartbeat"),
    ] {
        let added = shoal(host, &format!("alert add {name} {flags} {origin}/{name}"));
        assert_eq!(added, format!("{name}\n"));
    }
    let with_password = origin.replace("//", "//user:hunter2@");
    let add = format!("alert add broken --heartbeat {with_password}/fail/hunter2");
    shoal(host, &add);

    shoal(host, "alert test text");
    hook.wait("/text", "[info] text: this is a test message");
    let tested = try_shoal(host, "alert test broken");
    refused(&tested, &format!("{origin} responded with 500"));
    let head = hook.wait("/fail/hunter2", "").head;
    contains_all(&head, &["GET ", "authorization: Basic dXNlcjpodW50ZXIy"]);

    let request = hook.wait("/json", "alert_failing");
    contains_all(
        &request.head,
        &["POST ", "content-type: application/json", "x-key: hunter2"],
    );
    let body: Value = serde_json::from_str(&request.body).unwrap();
    let problem = &body["problems"][0];
    assert_eq!(
        [&problem["status"], &problem["object"]],
        ["firing", "broken"]
    );
    hook.wait("/slack", r#"{"text":"Shoal alert slack: "#);
    hook.wait("/text", "\n    shoal alert test broken");
    hook.wait("/discord", "allowed_mentions");
    hook.wait("/teams", "AdaptiveCard");
    let beats = || hook.requests("/pulse").len();
    wait_for("two heartbeats", beats, |beats| *beats >= 2);
    assert!(hook.requests("/shop").is_empty());

    let listed = shoal(host, "alert ls");
    contains_all(&listed, &["failing", "ERROR of broken", &origin]);
    let raw = host.api("GET", "/swarm/alerts", None).to_string();
    for text in [listed, raw, tested.stderr, request.body, host.log()] {
        assert!(!text.contains("hunter2"), "{text}");
    }

    for (flags, message) in [
        ("json URL", "already exists"),
        ("a/b URL", "invalid name"),
        ("new 127.0.0.1/hook", "invalid alert URL"),
        ("new URL --format xml", "invalid alert Format"),
        ("new URL --header token", "invalid --header"),
        ("new URL --header Host:a", "invalid alert Headers"),
        ("new URL --stack a/b", "invalid alert Stack"),
        ("new URL --heartbeat --stack a", "invalid alert Stack"),
        ("new URL --heartbeat --format text", "cannot be combined"),
        ("new URL --heartbeat --interval 1ms", "from 1s to 24h"),
        ("new URL --interval 1m", "invalid alert Interval"),
    ] {
        let line = format!("alert add {}", flags.replace("URL", &origin));
        refused(&try_shoal(host, &line), message);
    }
    let removed = try_shoal(host, "alert rm broken nope slack text discord teams");
    refused(&removed, "nope not found");
    assert_eq!(shoal(host, "alert ls -q"), "json\npulse\nshop\n");

    let added = try_shoal(host, &format!("alert add typo --stack nope {origin}"));
    contains_all(&added.stderr, &["stack nope does not exist"]);
    assert!(added.status.success());
}

/// Returns whether Alertmanager has a firing alert for the loss of a node.
pub(crate) fn is_down(alerts: &[Value], node: usize) -> bool {
    let mut labels = alerts.iter().map(|alert| &alert["labels"]);
    labels.any(|set| set["alertname"] == "node_down" && set["object"] == Cluster::hostname(node))
}

#[test]
fn alert_delivery_survives_a_leader_failure() {
    let mut cluster = Cluster::formed(3, 1);
    shoal(cluster.host(0), "swarm update --dispatcher-heartbeat 2s");
    let url = format!("http://{}:{}", cluster.client_addr(), Alertmanager::PORT);
    let add = format!("alert add am {url} --format alertmanager");
    shoal(cluster.host(1), &add);

    // Alertmanager does not run yet, so the first leader cannot deliver the alert.
    cluster.host_mut(3).cut_power();
    let firing = || try_shoal(cluster.host(1), "alert ls --format {{.Firing}}").stdout;
    wait_for("a pending alert", firing, |n| {
        !["", "0"].contains(&n.trim())
    });
    let leader = cluster.leader(0);
    cluster.host_mut(leader).kill_daemon();

    let directory = tempfile::tempdir().unwrap();
    let server = Alertmanager::start(cluster.client(), directory.path()).unwrap();
    let alerts = || server.alerts().unwrap_or_default();
    wait_for("the alert", alerts, |alerts| is_down(alerts, 3));
}

#[test]
fn a_failed_test_is_the_status_of_an_alert_that_has_nothing_to_send() {
    let host = Host::local();
    shoal(&host, "alert add ops --stack shop http://127.0.0.1:9/hook");
    refused(&try_shoal(&host, "alert test ops"), "failed to reach");
    wait_for(
        "the status",
        || shoal(&host, "alert ls"),
        |list| list.contains("failing"),
    );
}
