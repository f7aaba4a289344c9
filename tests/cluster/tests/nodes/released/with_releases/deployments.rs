//! `shoal deploy` with clients and nodes of the previous release.

use std::{fs, path::Path};

use cluster_tests::{
    Cluster, Host, binary,
    line::{contains_all, docker},
};
use serde_json::json;

use super::{previous_release, restart};

/// Runs `shoal deploy` with the program `client`, and returns all of its output.
fn deploy(host: &Host, client: &Path, version: &str, flags: &[&str]) -> String {
    let file = host.path("compose.yaml");
    let web =
        format!("{{image: shoal/hello, environment: [V={version}], deploy: {{replicas: 0}}}}");
    fs::write(&file, format!("services: {{web: {web}}}")).unwrap();

    let mut command = host.in_network(client);
    command.args([
        "--host",
        &host.socket(),
        "deploy",
        "--yes",
        "-p",
        "app",
        "-f",
        &file,
    ]);
    let output = command.args(flags).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn old_and_new_clients_share_the_deployment_history_during_an_upgrade() {
    let programs = tempfile::tempdir().unwrap();
    let (old, new) = (previous_release(programs.path()), binary());
    let mut cluster = Cluster::with_hosts(2, |_, mut host| {
        host.set_binary(&old);
        Ok(host)
    });
    cluster.form(1);
    cluster.is_upgraded();

    // Each client deploys, and then returns to the version that the other one has recorded.
    let mut number = 0;
    let mut alternate = |host: &Host| {
        let (forward, back): (&[&str], &[&str]) = (&[], &["--rollback"]);
        for (client, version, flags) in [
            (&old, "a", forward),
            (&new, "b", forward),
            (&new, "a", back),
            (&old, "b", back),
        ] {
            number += 1;
            contains_all(
                &deploy(host, client, version, flags),
                &[&format!("(deployment {number})")],
            );
            let service = host.api("GET", "/services/app_web", None);
            assert_eq!(
                service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"][0],
                format!("V={version}")
            );
        }
    };
    for node in 0..2 {
        alternate(cluster.host(0));
        restart(cluster.host_mut(node), &new);
        cluster.wait_ready(0, 2);
    }
    let host = cluster.host(0);
    alternate(host);

    // Deployment 8 was recorded before the upgrade.
    contains_all(
        &deploy(host, &old, "", &["--rollback", "8"]),
        &["Deployed app"],
    );
    let records = || host.api("GET", "/swarm/deployments?stack=app", None)["Records"].clone();
    assert_eq!(records().as_array().unwrap().len(), 5);
    let history = host.api("GET", "/swarm/deployments/history?stack=app", None);
    assert_eq!(history["Entries"][0]["Live"], true, "{history}");
    assert!(
        history["Entries"].as_array().unwrap().len() > 5,
        "{history}"
    );
    assert_eq!(docker(host, "config ls --quiet"), "");
    docker(host, "stack rm app");
    assert_eq!(records(), json!([]));
}
