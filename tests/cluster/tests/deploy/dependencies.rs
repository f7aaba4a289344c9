//! Secrets and configs that change, `depends_on` and `pre_start`.

use std::{fs, process::Stdio};

use cluster_tests::{
    Cluster, Host, Output, binary, busybox_tar,
    line::{contains_all, docker, load_busybox, refused, shoal, try_docker, try_shoal},
    wait_for,
};

/// Settings for every service. Tasks append to the file `log` in the host's directory.
const COMMON: &str = r#"
x-common: &common
  image: busybox:1
  volumes: [".:/out"]
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
"#;

fn host() -> Host {
    let host = Host::local();
    load_busybox(&host);
    host
}

/// Writes the Compose file, and returns the command line that deploys it.
fn write(host: &Host, text: &str) -> String {
    let file = host.path("s.yml");
    fs::write(&file, format!("{COMMON}{text}")).unwrap();
    format!("stack deploy --quiet --resolve-image never -c {file} s")
}

fn log(host: &Host) -> String {
    let text = fs::read_to_string(host.path("log")).unwrap_or_default();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn wait_log(host: &Host, expected: &str) {
    wait_for(expected, || log(host), |log| log == expected);
}

const FILES: &str = r"
services:
  a:
    <<: *common
    command: sh -c 'echo $$(cat /c)$$(cat /run/secrets/k) >>/out/log; exec sleep 1000'
    configs: [c]
    secrets: [k]
configs: {c: {file: c}}
secrets: {k: {file: k}}
";

#[test]
fn a_service_rollback_restores_the_previous_configs_and_secrets() {
    let host = host();
    let deploy = write(&host, FILES);
    let set = |name: &str, text: &str| fs::write(host.path(name), text).unwrap();
    set("c", "a");
    set("k", "1");
    shoal(&host, &deploy);
    wait_log(&host, "a1");
    let first = shoal(&host, "secret ls -q");

    set("c", "b");
    set("k", "2");
    let plan = shoal(&host, &format!("{deploy} --plan"));
    contains_all(&plan, &["Replace secret s_k", "config s_c: new content"]);
    shoal(&host, &deploy);
    wait_log(&host, "a1 b2");
    assert_eq!(shoal(&host, "secret ls --format {{.Name}}"), "s_k\n");
    shoal(&host, "service rollback --quiet s_a");
    wait_log(&host, "a1 b2 a1");

    set("c", "c");
    docker(&host, &deploy.replace("--quiet", "--detach=true"));
    wait_log(&host, "a1 b2 a1 c2");

    set("k", "3");
    shoal(&host, &format!("secret update -q s_k {}", host.path("k")));
    wait_log(&host, "a1 b2 a1 c2 c3");
    let plan = shoal(&host, &format!("{deploy} --plan"));
    assert_eq!(plan, "Nothing would change.\n");
    let inspect = || try_shoal(&host, &format!("secret inspect {first}"));
    wait_for("the removal of the first secret", inspect, |output| {
        !output.status.success()
    });

    // A stack does not replace a config that it did not create.
    shoal(&host, &format!("config create other {}", host.path("k")));
    let deploy = write(&host, &FILES.replace("{file: c}", "{file: c, name: other}"));
    refused(&try_shoal(&host, &deploy), "does not belong to this stack");
    let by_docker = try_docker(&host, &deploy.replace("--quiet", "--detach=true"));
    refused(&by_docker, "only updates to Labels are allowed");
}

const ORDER: &str = r#"
services:
  app:
    <<: *common
    command: sh -c 'echo appVERSION >>/out/log; exec sleep 1000'
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    <<: *common
    command: sh -c 'sleep 0.3; test ! -e /out/fail && echo migrate >>/out/log'
    restart: "no"
    depends_on: {store: {condition: service_healthy}}
  store:
    <<: *common
    command: sh -c 'sleep 0.5; echo store >>/out/log; touch /ready; exec sleep 1000'
    healthcheck: {test: test -e /ready, interval: 100ms, retries: 600}
"#;

#[test]
fn services_wait_for_their_dependencies() {
    let host = host();
    let deploy = |text: &str| -> Output {
        try_shoal(&host, &format!("{} --detach=false", write(&host, text)))
    };
    let version = |n: &str| ORDER.replace("VERSION", n);
    for (text, warning) in [
        (
            format!("{ORDER}    depends_on: [app]\n"),
            "app -> migrate -> store -> app",
        ),
        (ORDER.replace("\"no\"", "always"), "restarted when it exits"),
        (
            ORDER.replace("service_healthy", "ready"),
            "the condition must be",
        ),
    ] {
        let plan = try_shoal(&host, &format!("{} --plan", write(&host, &text)));
        assert!(
            plan.status.success() && plan.stderr.contains(warning),
            "{plan:?}"
        );
    }
    let bad_label = "services: {a: {image: a, deploy: {labels: {shoal.restart.max-delay: x}}}}";
    refused(&deploy(bad_label), "services.a.deploy.labels: ");
    assert_eq!(shoal(&host, "service ls -q"), "");

    deploy(&version("1")).success("deploy");
    wait_log(&host, "store migrate app1");

    fs::write(host.path("fail"), "").unwrap();
    refused(&deploy(&version("2")), "s_app: not deployed");
    assert!(!shoal(&host, "service inspect s_app").contains("app2"));

    fs::remove_file(host.path("fail")).unwrap();
    deploy(&version("2")).success("deploy");
    wait_log(&host, "store migrate app1 migrate app2");
}

const STEPS: &str = r"
services:
  web:
    <<: *common
    command: sh -c 'echo web$$V >>/out/log; exec sleep 1000'
    environment: {V: VERSION}
    pre_start:
      - command: sh -c 'echo $$STEP$$V >>/out/log; while test -e /out/hold; do sleep 0.1; done'
        environment: {STEP: one}
      - command: sh -c 'test ! -e /out/fail && echo two$$V >>/out/log || { echo broken; exit 3; }'
";

#[test]
fn a_pre_start_hook_runs_once_for_each_version_of_its_service() {
    let host = host();
    let deploy = write(&host, &STEPS.replace("VERSION", "1"));
    shoal(&host, &deploy);
    wait_log(&host, "one1 two1 web1");
    assert!(!shoal(&host, &deploy).contains("pre-start"));

    let deploy = write(&host, &STEPS.replace("VERSION", "2")) + " --prune";
    let plan = shoal(&host, &format!("{deploy} --plan"));
    assert!(plan.starts_with("Run pre_start of s_web\n"), "{plan}");
    for file in ["hold", "fail"] {
        fs::write(host.path(file), "").unwrap();
    }
    let mut command = host.in_network(binary());
    command.args(["--host", &host.socket()]);
    command.args(deploy.split(' ')).stdout(Stdio::null());
    let mut interrupted = command.spawn().unwrap();
    wait_log(&host, "one1 two1 web1 one2");
    interrupted.kill().unwrap();
    interrupted.wait().unwrap();
    fs::remove_file(host.path("hold")).unwrap();

    refused(&try_shoal(&host, &deploy), "pre_start step 2 failed");
    assert!(shoal(&host, "service logs s_web-pre-start-2").contains("broken"));
    assert!(!shoal(&host, "service inspect s_web").contains("V=2"));

    fs::remove_file(host.path("fail")).unwrap();
    shoal(&host, &deploy);
    wait_log(&host, "one1 two1 web1 one2 two2 web2");
    assert_eq!(shoal(&host, "service ls --format {{.Name}}"), "s_web\n");
}

const STEP_WITH_VOLUME: &str = r"
services:
  db:
    image: busybox
    command: sh -c 'echo db$$V >>/data/log; exec sleep 1000'
    environment: {V: VERSION}
    volumes: [data:/data]
    stop_grace_period: 0s
    pre_start:
      - command: sh -c 'echo step$$V >>/data/log'
    deploy:
      labels: {shoal.volumes: follow}
      update_config: {monitor: 100ms}
      placement: {constraints: [CONSTRAINT]}
volumes: {data: {}}
";

#[test]
fn a_prestart_hook_keeps_its_volume_after_moving_to_another_node() {
    let cluster = Cluster::formed(1, 1);
    cluster.import("busybox", busybox_tar);
    let manager = cluster.host(0);
    let deploy = |version: &str, constraint: &str, expected: &str| {
        let text = STEP_WITH_VOLUME.replace("VERSION", version);
        let line = write(manager, &text.replace("CONSTRAINT", constraint));
        shoal(manager, &line);
        let log = || try_shoal(manager, "exec s_db.1 cat /data/log").stdout;
        wait_for(expected, log, |log| log.lines().eq(expected.split(' ')));
        cluster.wait_running(0, "s_db", 1).remove(0).node
    };
    let home = deploy("1", "", "step1 db1");
    let elsewhere = format!("node.hostname!={home}");
    assert_ne!(deploy("2", &elsewhere, "step1 db1 step2 db2"), home);
}

/// A task becomes healthy only when the other service has started as often as its own.
const PAIR: &str = r"
x-paired: &paired
  <<: *common
  restart: always
  command: sh -c 'echo >>/out/$$OWN; exec sleep 1000'
  healthcheck: {test: 'cmp /out/a /out/b', interval: 100ms, start_period: 20s}
services:
  a: {<<: *paired, environment: {OWN: a}}
  b: {<<: *paired, environment: {OWN: b}}
";

#[test]
fn independent_services_start_and_restart_side_by_side() {
    let host = host();
    let (file, mount) = (host.path("s.yml"), format!("{}:/out", host.path("")));
    fs::write(&file, format!("{COMMON}{PAIR}").replace(".:/out", &mount)).unwrap();

    shoal(&host, &format!("deploy --yes -p s -f {file}"));
    shoal(&host, "project -p s restart");
    for name in ["a", "b"] {
        assert_eq!(fs::read(host.path(name)).unwrap(), b"\n\n");
    }
}
