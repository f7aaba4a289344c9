//! `ps`, `exec`, `restart`, `scale` and `rm`, on two environments of one project.

use std::fs;

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

const COMPOSE: &str = r"
name: shop
x-environments:
  staging:
  elsewhere: {host: 'unix:///nonexistent/shoal.sock'}
services:
  web:
    image: busybox:1
    command: sh -c 'test ! -e /data/broken && exec sleep 1000'
    restart: always
    hostname: 'web{{.Task.Slot}}'
    env_file: .env
    volumes: ['data:/data']
    stop_grace_period: 0s
    pre_start: [{command: sh -c 'echo migrated >>/data/log'}]
    healthcheck: {test: 'test ! -e /data/broken', interval: 200ms}
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 300ms}
volumes: {data: }
";

#[test]
fn daily_commands_reach_only_the_selected_environment() {
    let cluster = Cluster::formed(1, 1);
    let (host, worker) = (cluster.host(0), Cluster::hostname(1));
    load_busybox(host);
    let file = host.path("compose.yaml");
    fs::write(&file, COMPOSE).unwrap();
    fs::write(host.path(".env"), "PASSWORD=live\nMAIL=live").unwrap();
    fs::write(host.path(".env.staging"), "PASSWORD=test").unwrap();
    let deploy = |flags: &str| try_shoal(host, &format!("deploy -f {file} --yes {flags}"));
    let project = |line: &str| try_shoal(host, &format!("project -f {file} {line}"));
    let staging = |line: &str| project(&format!("--env staging {line}")).success(line);

    refused(&project("ps"), "shop is not deployed");
    refused(&deploy("--env elsewhere"), "but --host selects");
    refused(&deploy("-p shop-staging"), "pass --env staging");
    deploy("").success("deploy");
    deploy("--env staging").success("deploy");

    let variables = staging("exec web env");
    assert!(
        variables.contains("PASSWORD=test") && !variables.contains("live"),
        "{variables}"
    );
    assert_eq!(
        project("exec web grep -q x /missing").status.code(),
        Some(2)
    );
    assert_eq!(
        project("exec --env staging web true").status.code(),
        Some(125)
    );
    refused(&project("exec wbe true"), "Did you mean web?");

    let task = || serde_json::from_str::<Value>(&staging("ps --format json")).unwrap();
    let before = task();
    assert_eq!(before["Node"], worker);
    staging("restart");
    assert_ne!(task()["Task"], before["Task"]);
    contains_all(&deploy("--env staging --plan").stdout, &["No changes"]);
    assert_eq!(staging("exec web cat /data/log"), "migrated\n");

    staging("scale web=2 --accept writers:shop-staging_data");
    assert_eq!(staging("exec --index 2 web hostname"), "web2\n");
    let plan = deploy("--env staging --plan").success("plan");
    contains_all(&plan, &["deploy.replicas: 2 -> 1"]);
    assert!(
        !plan.contains("Differences") && !plan.contains("pre_start"),
        "{plan}"
    );

    staging("exec web touch /data/broken");
    refused(
        &project("restart web --env staging"),
        "shoal project --env staging ps",
    );

    let remove = || try_shoal(host, "volume rm --force shop-staging_data");
    refused(
        &wait_for("the volume's node", remove, |output| {
            !output.status.success()
        }),
        &worker,
    );
    let declined = project("--env staging rm --volumes");
    refused(&declined, "Nothing was removed");
    contains_all(&declined.stdout, &["delete volume shop-staging_data"]);
    staging("rm --volumes --yes");

    fs::remove_file(host.path(".env")).unwrap();
    assert_eq!(project("ps --services").success("ps"), "web\n");
    shoal(host, "project -p shop rm --yes");
    assert_eq!(shoal(host, "service ls --quiet"), "");
    assert_eq!(shoal(cluster.host(1), "volume ls --quiet"), "shop_data\n");
}

#[test]
fn other_stacks_get_neither_the_directory_nor_the_host() {
    let host = Host::local();
    let file = host.path("compose.yaml");
    let service =
        "image: shoal/hello, scale: 0, x-routes: ['http://a.test:80'], volumes: [./db:/db]";
    let text = format!("name: shop\nx-environments: {{staging: }}\nservices: {{a: {{{service}}}}}");
    fs::write(&file, text).unwrap();
    fs::create_dir(host.path("db")).unwrap();
    let deploy = |flags: &str| try_shoal(&host, &format!("deploy -f {file} -y --no-check {flags}"));
    deploy("").success("deploy");

    refused(&deploy("--env staging"), "production's path ./db");
    refused(&deploy("-p other"), "x-routes: host a.test belongs to");
}
