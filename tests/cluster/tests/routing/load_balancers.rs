//! The router's settings for load balancers, and the URL check of `shoal deploy`.

use std::{fs, net::Ipv4Addr, process::Command};

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, refused, shoal, try_shoal},
};
use serde_json::json;

use crate::{
    access::deploy_tokens::{Holder, manager},
    routing::acme::{create_secret, create_web},
};

/// Stores a certificate for 127.0.0.1 in the secret `default`, and returns the certificate's path.
fn create_certificate(host: &Host) -> String {
    let (certificate, key) = (host.path("default.crt"), host.path("default.key"));
    let request = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=default \
         -addext subjectAltName=IP:127.0.0.1 -keyout {key} -out {certificate}"
    );
    let created = Command::new("openssl")
        .args(request.split_whitespace())
        .output();
    assert!(created.unwrap().status.success());

    let parts = [&certificate, &key].map(|path| fs::read_to_string(path).unwrap());
    create_secret(host, "default", &parts.concat());
    certificate
}

#[test]
fn the_router_applies_its_configured_listener_settings() {
    let host = Host::local();
    let wait = |request: &[&str]| host.network().wait_routed(Ipv4Addr::LOCALHOST, request);
    create_web(&host, "web.test:80");
    wait(&["--insecure", "-H", "Host: web.test", "https://127.0.0.1/"]);

    let root = create_certificate(&host);
    create_secret(&host, "text", "text");
    shoal(
        &host,
        "router update --health-path /up --default-cert default --idle-timeout 620s",
    );
    assert_eq!(wait(&["http://127.0.0.1/up"]), "ok\n");
    assert_eq!(wait(&["--cacert", &root, "https://127.0.0.1/up"]), "ok\n");

    let settings = || host.api("GET", "/swarm/router", None)["Spec"]["Listener"].clone();
    let before = settings();
    assert_eq!(before["IdleTimeout"], 620_000_000_000_u64);
    for (line, message) in [
        ("router update --health-path /", "such as /router-health"),
        ("router update --health-path up", "such as /router-health"),
        ("router update --stall-timeout=-5s", "from 1s to 24h"),
        ("router update --hold-timeout 25h", "from 1s to 24h"),
        ("router update --default-cert missing", "secret not found"),
        ("router update --default-cert text", "no valid PEM"),
        ("secret rm default", "default certificate"),
        (&format!("secret update default {root}"), "private key"),
    ] {
        refused(&try_shoal(&host, line), message);
    }
    assert_eq!(settings(), before);

    shoal(&host, "router update --default-cert= --idle-timeout 0");
    shoal(&host, "secret rm default");
    assert_eq!(settings()["HealthPath"], "/up");
}

#[test]
fn a_deploy_token_cannot_request_certificates_for_another_stack() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);
    for (stack, status) in [("shop", " 204"), ("blog", " 400")] {
        let label = format!("--label com.docker.stack.namespace={stack}");
        shoal(
            &host,
            &format!("service create -d --replicas 0 {label} --route {stack}.test:80 shoal/hello"),
        );

        let response = ci.post(
            &format!("/swarm/routes/retry?host={stack}.test"),
            &json!({}),
        );
        assert!(response.ends_with(status), "{response}");
    }
}

mod deploy_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_deployment_fails_if_its_url_points_to_another_cluster() {
        let cluster = Cluster::new(2);
        let url = format!("http://{}", cluster.addr(0));
        for i in 0..2 {
            cluster.init(i, &[]);
        }
        create_web(cluster.host(0), &format!("{url}:80"));
        cluster.client().wait_routed(cluster.addr(0), &[&url]);

        let web = json!({
            "image": "shoal/hello",
            "x-routes": [format!("{url}:80")],
            "deploy": {"update_config": {"monitor": "100ms"}},
        });
        let file = cluster.host(1).path("compose.yaml");
        fs::write(&file, json!({"services": {"web": web}}).to_string()).unwrap();
        let mut deploy = cluster.host(1).in_network(cluster_tests::binary());
        deploy.args([
            "-H",
            &cluster.host(1).socket(),
            "deploy",
            "--yes",
            "-p",
            "shop",
            "-f",
            &file,
        ]);

        let output = deploy.output().unwrap();
        contains_all(
            &String::from_utf8_lossy(&output.stderr),
            &["not from a router of this cluster"],
        );
        assert_eq!(output.status.code(), Some(1));
    }
}
