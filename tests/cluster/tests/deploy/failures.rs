//! Deployments that are cancelled, lose their lease or their connection, or are undone.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Read, Write},
    net::Shutdown,
    os::unix::net::{UnixListener, UnixStream},
    process::{Child, Stdio},
    thread,
};

use cluster_tests::{
    Cluster, binary,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};
use nix::sys::signal::Signal;
use serde_json::json;

use super::Project;
use crate::access::deploy_tokens::{Holder, manager, spec};

const IDLE: &str = "image: 'busybox:1', command: sleep 1000, stop_grace_period: 0s";
const FAST: &str = "deploy: {update_config: {monitor: 200ms}}";

pub(super) fn spawn(project: &Project, socket: &str) -> Child {
    let mut command = project.0.in_network(binary());
    command
        .args(["--host", socket])
        .args(project.line("--yes").split(' '));
    command
        .env("USER", "ci")
        .stdout(Stdio::null())
        .spawn()
        .unwrap()
}

#[test]
fn a_cancelled_deployment_is_reported_as_unfinished() {
    let first = format!("services:\n  web: {{{IDLE}, {FAST}}}\n");
    let project = Project::new(&first);
    let host = &project.0;
    project.deploy("--yes");

    let endless = format!("  new: {{{IDLE}, deploy: {{update_config: {{monitor: 1h}}}}}}\n");
    project.write("compose.yaml", &(first + &endless));
    let mut client = spawn(&project, &host.socket());
    let services = || shoal(host, "service ls --format {{.Name}}");
    wait_for("the new service", services, |names| {
        names.contains("app_new")
    });
    cluster_tests::send(client.id(), Signal::SIGTERM);
    assert_eq!(client.wait().unwrap().code(), Some(143));

    let status = || try_shoal(host, "status").stdout;
    wait_for("the problem", status, |text| {
        text.contains("the deployment by ci did not finish")
    });
    contains_all(
        &project.deploy("--rollback --yes"),
        &["Returning to deployment 1"],
    );
    wait_for("the end of the problem", status, |text| {
        !text.contains("did not finish")
    });
    assert_eq!(services(), "app_web\n");

    let mut client = spawn(&project, &host.socket());
    wait_for("the new service", services, |names| {
        names.contains("app_new")
    });
    let dismiss = "project -p app history --dismiss";
    contains_all(&try_shoal(host, dismiss).stderr, &["is deploying app now"]);
    cluster_tests::send(client.id(), Signal::SIGTERM);
    client.wait().unwrap();
    contains_all(&shoal(host, dismiss), &["Dismissed"]);
    contains_all(&shoal(host, dismiss), &["no unfinished deployment"]);
    contains_all(&services(), &["app_new"]);

    shoal(host, "stack rm app");
    let mut rest = host.api("GET", "/swarm/deployments?stack=app", None);
    // This field describes the nodes, and depends on the machine's memory.
    rest.as_object_mut().unwrap().remove("MaxReplicas");
    assert_eq!(
        rest,
        json!({"Activity": {"Name": "idle"}, "HasHolds": true, "Records": [], "Volumes": {}})
    );
}

#[test]
fn a_deployment_cannot_create_services_after_its_stack_is_removed() {
    let cluster = Cluster::formed(2, 0);
    let follower = cluster.host(1 - cluster.leader(0));
    let lease = follower.api(
        "POST",
        "/swarm/leases/create",
        Some(&json!({"Name": "shop"})),
    );
    let create = |name: &str| {
        let mut curl = follower.in_network("curl");
        curl.args([
            "-sS",
            "--unix-socket",
            follower.socket().trim_start_matches("unix://"),
        ])
        .args([
            "-H",
            &format!("X-Shoal-Lease: {}", lease["ID"].as_str().unwrap()),
        ])
        .args([
            "--json",
            &spec(name, &json!({})).to_string(),
            "http://localhost/services/create",
        ]);
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    };

    contains_all(&create("shop_first"), &["\"ID\""]);
    shoal(follower, "stack rm shop");
    contains_all(&create("shop_second"), &["lease_lost"]);
    assert_eq!(shoal(follower, "service ls --quiet"), "");
}

/// Relays requests to `daemon`. While a lease is held, the first request for each path gets no
/// response, although the daemon has handled it.
fn relay(listener: UnixListener, daemon: String) -> io::Result<()> {
    let (mut seen, mut has_lease) = (BTreeSet::new(), false);
    loop {
        let (mut client, mut server) = (listener.accept()?.0, UnixStream::connect(&daemon)?);
        let mut head = [0; 256];
        let length = client.read(&mut head)?;
        server.write_all(&head[..length])?;

        let text = String::from_utf8_lossy(&head[..length]);
        let path = text.split([' ', '?']).nth(1).unwrap_or_default();
        let breaks = has_lease && seen.insert(path.to_owned());
        has_lease |= path.ends_with("/leases/create");

        let (mut from, mut to) = (client.try_clone()?, server.try_clone()?);
        thread::spawn(move || {
            io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Both))
        });
        thread::spawn(move || {
            if breaks {
                server.read_exact(&mut [0])?;
            } else {
                io::copy(&mut server, &mut client)?;
            }
            client.shutdown(Shutdown::Both)
        });
    }
}

#[test]
fn a_deployment_survives_broken_connections() {
    let project = Project::new(&format!("services:\n  web: {{{IDLE}, {FAST}}}\n"));
    let (host, socket) = (&project.0, project.0.path("relay"));
    let listener = UnixListener::bind(&socket).unwrap();
    let daemon = host.socket().replace("unix://", "");
    thread::spawn(move || relay(listener, daemon));

    assert!(
        spawn(&project, &format!("unix://{socket}"))
            .wait()
            .unwrap()
            .success()
    );
    let deployments = host.api("GET", "/swarm/deployments?stack=app", None);
    assert_eq!(deployments["Records"][0]["User"], "ci");
    assert!(deployments["Lease"].is_null());
}

#[test]
fn a_rollback_preserves_the_restrictions_of_a_deploy_token() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);
    let file = host.path("compose.yaml");
    let deploy = format!("deploy -p shop -f {file} --yes --prune");
    let assert_checked = || {
        shoal(&host, "service scale -d shop_web=1");
        let errors = || shoal(&host, "service ps --no-trunc --format {{.Error}} shop_web");
        wait_for("the rejection", errors, |text| {
            text.contains("does not belong to the stack")
        });
    };

    shoal(
        &host,
        "volume create --label com.docker.stack.namespace=blog shop_data",
    );
    let web = "{image: shoal/hello, volumes: ['data:/d'], deploy: {replicas: 0}}";
    fs::write(
        &file,
        format!("services: {{web: {web}}}\nvolumes: {{data: }}"),
    )
    .unwrap();
    ci.shoal(&deploy).success(&deploy);
    refused(&ci.shoal("deploy -p blog --rollback"), "access denied");
    contains_all(
        &ci.post("/swarm/leases/create", &json!({"Name": "blog"})),
        &[" 403"],
    );

    fs::write(
        &file,
        "services: {job: {image: shoal/hello, pre_start: [{command: x, user: missing}]}}",
    )
    .unwrap();
    refused(
        &try_shoal(&host, &deploy),
        "back at their previous versions",
    );
    assert_checked();

    shoal(&host, "service rm shop_web");
    contains_all(
        &shoal(&host, "deploy -p shop --yes --rollback"),
        &["token ci"],
    );
    assert_checked();
    ci.shoal("stack rm shop").success("stack rm");
}

#[test]
fn a_rollback_restores_the_content_of_an_older_config() {
    let project = Project::new("");
    for content in ["one", "two", "three"] {
        let web = "{image: 'busybox:1', configs: [page], deploy: {replicas: 0}}";
        project.write(
            "compose.yaml",
            &format!("services: {{web: {web}}}\nconfigs: {{page: {{content: {content}}}}}"),
        );
        project.deploy("--yes");
    }

    project.deploy("--yes --rollback 1");
    let service = project.0.api("GET", "/services/app_web", None);
    let id = &service["Spec"]["TaskTemplate"]["ContainerSpec"]["Configs"][0]["ConfigID"];
    let config = shoal(
        &project.0,
        &format!("config inspect --pretty {}", id.as_str().unwrap()),
    );
    assert!(config.trim_end().ends_with("one"), "{config}");
}

#[test]
fn changing_a_placement_constraint_creates_a_new_deployment() {
    let seed =
        "seed: {image: 'busybox:1', command: sh -c 'echo run >>/out/log', volumes: ['.:/out']}";
    let project = Project::new("");
    for (constraint, number) in [
        ("", 1),
        ("node.role==manager", 2),
        ("node.role==manager", 2),
    ] {
        let deploy = format!(
            "update_config: {{monitor: 200ms}}, placement: {{constraints: [{constraint}]}}"
        );
        project.write(
            "compose.yaml",
            &format!("services: {{{seed}, web: {{{IDLE}, deploy: {{{deploy}}}}}}}"),
        );
        contains_all(
            &project.deploy("--yes"),
            &[&format!("(deployment {number})")],
        );
    }

    project.deploy("--yes --rollback");
    assert_eq!(project.log(), "run\nrun\nrun\n");
}

#[test]
fn by_default_a_service_can_start_before_its_dependencies_are_healthy() {
    let project = Project::new(&format!(
        "services:
  db: {{{IDLE}, {FAST}, volumes: ['data:/d'], healthcheck: {{test: test -e /d/ready, interval: 200ms, retries: 150}}}}
  app: {{{IDLE}, {FAST}, depends_on: {{db: {{condition: service_healthy}}}}}}
  setup: {{image: 'busybox:1', restart: 'no', command: touch /d/ready, volumes: ['data:/d'], depends_on: [db]}}
volumes: {{data: }}"
    ));
    project.deploy("--yes");
}

#[test]
fn a_one_shot_service_is_retried_if_it_fails_during_deployment() {
    let project = Project::new(
        "services:
  seed:
    image: busybox:1
    command: sh -c 'echo run >>/out/log; rmdir /out/failed || ! mkdir /out/failed'
    volumes: ['.:/out']
    env_file: version
    deploy: {restart_policy: {condition: on-failure, delay: 500ms}}",
    );
    for (version, runs) in [("V=1", 2), ("V=1", 2), ("V=2", 4)] {
        project.write("version", version);
        project.deploy("--yes");
        assert_eq!(project.log().lines().count(), runs);
    }
}

#[test]
fn a_new_service_that_crashes_before_it_listens_fails_a_safe_deployment() {
    let project = Project::new(
        "services:
  web:
    image: busybox:1
    command: sh -c 'sleep 20; exit 1'
    ports: ['8080:80']
    restart: always
    deploy: {update_config: {monitor: 200ms}}",
    );
    refused(
        &project.try_deploy("--safe"),
        "published port, and has crashed",
    );
}
