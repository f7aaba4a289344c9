//! Stored variables in jobs, rollbacks, reboots and removed stacks.

use std::{fs, process::Command};

use cluster_tests::{
    Cluster, binary,
    line::{contains_all, load_busybox, shoal, try_shoal},
};

use super::variables::run;

const COMPOSE: &str = r#"
name: shop
x-app: &app
  image: busybox:1
  stop_grace_period: 0s
  environment: {TOKEN: , MODE: written}
services:
  web:
    <<: *app
    command: sleep 1000
    restart: always
    hostname: ${SITE:-none}
    configs: [site]
    volumes: ['./nginx.conf:/nginx.conf:ro']
    pre_start: [{command: sh -c 'echo step $$ADMIN', environment: {ADMIN: "${ROOT:?}"}}]
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 300ms}
  seed: {<<: *app, command: 'true', restart: 'no'}
  report:
    <<: *app
    command: sh -c 'test $$MODE = stored'
    deploy: {mode: replicated-job, labels: {shoal.schedule: 0 0 1 1 *}}
configs: {site: {content: first}}
"#;

#[test]
fn variables_last_through_jobs_rollbacks_reboots_and_removal() {
    let mut cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    load_busybox(host);
    let settings = host.path("nginx.conf");
    fs::write(host.path("compose.yaml"), COMPOSE).unwrap();
    fs::write(&settings, "first").unwrap();

    let mut piped = host.in_network("sh");
    piped.args([
        "-c",
        r#"printf 'hunter-one\ntwo\n' | "$0" -H "$1" project -p shop env set TOKEN"#,
    ]);
    assert!(
        piped
            .arg(binary())
            .arg(host.socket())
            .status()
            .unwrap()
            .success()
    );
    contains_all(
        &run(host, "project env set ROOT=admin SITE=one"),
        &["SITE is not hidden"],
    );
    contains_all(&run(host, "deploy --yes"), &["step admin"]);
    let variables = run(host, "project run web env");
    contains_all(&variables, &["TOKEN=hunter-one\ntwo\n"]);
    assert!(!variables.contains("admin"));

    contains_all(
        &run(host, "project env set MODE=stored"),
        &["seed keeps its values", "overrides"],
    );
    shoal(host, "service run shop_report");
    contains_all(&run(host, "deploy --yes --rollback"), &["earlier MODE"]);
    contains_all(&run(host, "project exec web env"), &["MODE=written"]);
    contains_all(&run(host, "project env ls"), &["web (pending)"]);
    run(host, "project env unset MODE");
    run(host, "project env set --service web OWN=1");

    contains_all(&run(host, "project env set SITE=two"), &["hostname of web"]);
    fs::write(&settings, "second").unwrap();
    run(host, "deploy --yes");
    shoal(host, &format!("config update shop_site {settings}"));
    assert_eq!(
        run(host, "project exec web cat /etc/hostname /nginx.conf /site"),
        "two\nsecondsecond"
    );

    cluster.host_mut(1).cut_power();
    for host in cluster.hosts() {
        let mut grep = Command::new("grep");
        grep.args(["-rls", "-D", "skip", "hunter-one", &host.data_root()]);
        assert_eq!(String::from_utf8_lossy(&grep.output().unwrap().stdout), "");
    }
    cluster.wait_status(0, 1, "Down");
    cluster.host_mut(1).boot();
    cluster.wait_ready(0, 2);
    cluster.wait_running(0, "shop_web", 1);
    let host = cluster.host(0);
    contains_all(
        &run(host, "project exec web env"),
        &["TOKEN=hunter-one", "OWN=1"],
    );

    contains_all(
        &try_shoal(host, "stack rm shop").stderr,
        &["variables of shop are kept"],
    );
    assert_eq!(run(host, "project env ls -q"), "OWN\nROOT\nSITE\nTOKEN\n");
    shoal(host, "stack rm --volumes --yes shop");
    contains_all(&run(host, "project env ls -q"), &["no stored variables"]);
}
