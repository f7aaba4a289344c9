//! Alerts with the default timers, and streams across a partition.

use cluster_tests::{Alertmanager, Cluster, Webhook, line::shoal, wait_for};

use crate::monitoring::{alerts::is_down, task_events_slow::Counter};

#[test]
fn an_alert_is_not_sent_again_after_the_leader_is_restarted() {
    let mut cluster = Cluster::formed(3, 1);
    let hook = Webhook::start(cluster.client()).unwrap();
    let origin = format!("http://{}", cluster.client_addr());
    let text = format!("alert add ops {origin}:{}/ --format text", hook.port());
    shoal(cluster.host(0), &text);
    let port = Alertmanager::PORT;
    let add = format!("alert add am {origin}:{port} --format alertmanager --interval 10s");
    shoal(cluster.host(0), &add);

    cluster.isolate(&[3]);
    let worker = Cluster::hostname(3);
    let firing = format!("[critical] {worker}: ");
    hook.wait("/", &firing);
    let list = || shoal(cluster.host(0), "alert ls --format {{.Name}}={{.Status}}");
    wait_for("the delivery's commit", list, |list| {
        list.contains("ops=ok")
    });
    let leader = cluster.leader(0);
    cluster.host_mut(leader).kill_daemon();
    cluster.host_mut(leader).start();

    let directory = tempfile::tempdir().unwrap();
    let server = Alertmanager::start(cluster.client(), directory.path()).unwrap();
    let is_firing = || server.alerts().map(|alerts| is_down(&alerts, 3));
    wait_for("the alert", is_firing, |state| *state == Some(true));
    cluster.heal();
    hook.wait("/", &format!("[resolved] {worker}: "));
    wait_for("its end", is_firing, |state| *state == Some(false));
    let requests = hook.requests("/");
    let reports = requests.iter().filter(|sent| sent.body.contains(&firing));
    assert_eq!(reports.count(), 1, "{requests:#?}");
}

#[test]
fn losing_the_quorum_triggers_an_alert() {
    let mut cluster = Cluster::formed(2, 0);
    shoal(cluster.host(0), "swarm update --dispatcher-heartbeat 2s");
    let hook = Webhook::start(cluster.client()).unwrap();
    let origin = format!("http://{}:{}", cluster.client_addr(), hook.port());
    let pulse = format!("alert add pulse --heartbeat {origin}/pulse --interval 1s");
    shoal(cluster.host(0), &format!("alert add ops {origin}/ops"));
    shoal(cluster.host(0), &pulse);
    hook.wait("/pulse", "");

    let other = 1 - cluster.leader(0);
    cluster.host_mut(other).kill_daemon();
    hook.wait("/ops", r#""status":"firing","kind":"no_leader""#);
    let beats = hook.requests("/pulse").len();
    // Sleep for three heartbeat intervals, because the test checks that nothing arrives.
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(hook.requests("/pulse").len(), beats);

    cluster.host_mut(other).start();
    hook.wait("/ops", r#""status":"resolved","kind":"no_leader""#);
    let now = || hook.requests("/pulse").len();
    wait_for("another heartbeat", now, |now| *now > beats);
}

#[test]
fn log_streaming_continues_when_the_leader_is_partitioned() {
    let cluster = Cluster::formed(3, 0);
    let leader = cluster.leader(0);
    let (via, node) = ((leader + 1) % 3, (leader + 2) % 3);
    let counter = Counter::start(&cluster, via, node);
    cluster.isolate(&[leader]);
    cluster.wait_new_leader(via, leader);
    counter.wait_for_more();
    cluster.heal();
}
