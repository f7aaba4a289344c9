//! Services outlive their registry credentials, and a deployment renews them.

use std::fs;

use cluster_tests::{
    Cluster, Host, REGISTRY, Registry,
    line::{contains_all, shoal},
    wait_for,
};
use serde_json::json;

use crate::access::deploy_tokens::{Holder, manager};

const PASSWORD: &str = "open sesame";

/// Stores a password for the clients of [`Holder`].
fn log_in(host: &Host, password: &str) {
    let config = json!({"auths": {REGISTRY: {"username": "diver", "password": password}}});
    fs::create_dir_all(host.path("holder-config")).unwrap();
    fs::write(host.path("holder-config/config.json"), config.to_string()).unwrap();
}

/// Waits until the host has recorded that it has the image with this digest for a service.
fn wait_for_copy(host: &Host, digest: &str) {
    let file = format!("{}/agent/private-images", host.data_root());
    let read = || fs::read_to_string(&file).unwrap_or_default();
    wait_for("the manager's copy", read, |text| text.contains(digest));
}

#[test]
fn a_service_needs_credentials_to_use_a_cached_private_image() {
    let mut cluster = Cluster::with_hosts(2, |_, host| {
        Ok(host.with_args(&["--api-addr", "127.0.0.1:2376"]))
    });
    cluster.form(1);
    let manager = cluster.host(0);
    let registry = Registry::start(manager, true);
    let digest = registry.push("private", "1");
    let ci = Holder::new(manager, "ci", &[]);
    for (name, password) in [("shop_guest", "wrong"), ("shop_web", PASSWORD)] {
        log_in(manager, password);
        let line = format!(
            "service create -d --name {name} --label com.docker.stack.namespace=shop --replicas 0 \
             --constraint node.role==worker --stop-signal KILL --with-registry-auth \
             {REGISTRY}/private:1@{digest} sleep 1000"
        );
        ci.shoal(&line).success(&line);
    }
    wait_for_copy(manager, &digest);

    drop(registry);
    cluster.host_mut(0).kill_daemon();
    cluster.host_mut(0).start();
    cluster.wait_ready(0, 2);
    let manager = cluster.host(0);

    shoal(manager, "service scale -d shop_guest=1");
    let errors = || shoal(manager, "service ps --no-trunc shop_guest");
    wait_for("the rejection", errors, |text| {
        text.contains("needs access to the registry")
    });
    shoal(manager, "service scale -d shop_web=1");
    cluster.wait_running(0, "shop_web", 1);
}

#[test]
fn redeploying_an_unchanged_project_updates_its_registry_credentials() {
    let host = manager();
    let registry = Registry::start(&host, true);
    let digest = registry.push("private", "1");
    let file = host.path("compose.yaml");
    let web = json!({"image": format!("{REGISTRY}/private:1@{digest}"), "scale": 0});
    fs::write(
        &file,
        json!({"name": "shop", "services": {"web": web}}).to_string(),
    )
    .unwrap();
    let ci = Holder::new(&host, "ci", &[]);
    let deploy = |password: &str| {
        log_in(&host, password);
        ci.shoal(&format!("deploy -q --yes --with-registry-auth -f {file}"))
            .success("deploy")
    };
    let version = || host.api("GET", "/services/shop_web", None)["Version"].clone();

    deploy("expired");
    let before = version();
    contains_all(
        &deploy(PASSWORD),
        &["No changes", "Renewed the registry credentials of shop_web"],
    );
    wait_for_copy(&host, &digest);
    assert_eq!(version(), before);
}
