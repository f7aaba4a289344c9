//! The version of a moving tag that a manual deployment chooses.

use cluster_tests::{
    Host, Registry,
    line::{refused, shoal, try_shoal},
};
use serde_json::json;

use super::image_updates::{publish, server, write};

#[test]
fn a_failed_lookup_neither_drops_the_digest_nor_passes_for_an_update() {
    let host = &Host::local();
    let registry = Registry::start(host, true);
    let digest = publish(&registry, "app", "1");
    let mut project = json!({"services": {"web": server("app")}});
    let deploy = write(host, &project);
    shoal(host, &deploy);
    drop(registry);

    refused(
        &try_shoal(host, &format!("{deploy} --pull")),
        "failed to look up",
    );
    project["services"]["web"]["pull_policy"] = "always".into();
    refused(
        &try_shoal(host, &(write(host, &project) + " --safe")),
        "--accept image:shop_web",
    );

    shoal(host, &format!("{deploy} --accept image:shop_web"));
    assert!(
        shoal(
            host,
            "service inspect shop_web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}"
        )
        .contains(&digest)
    );
}

#[test]
fn a_new_service_runs_the_version_of_the_others_until_a_pull() {
    let host = &Host::local();
    let registry = Registry::start(host, true);
    let are_new = || {
        ["web", "worker"]
            .map(|name| shoal(host, &format!("exec shop_{name} env")).contains("VERSION=2"))
    };
    publish(&registry, "app", "1");
    shoal(
        host,
        &write(host, &json!({"services": {"web": server("app")}})),
    );

    publish(&registry, "app", "2");
    let deploy = write(
        host,
        &json!({"services": {"web": server("app"), "worker": server("app")}}),
    );
    shoal(host, &deploy);
    assert_eq!(are_new(), [false; 2]);

    shoal(host, &format!("{deploy} --pull"));
    assert_eq!(are_new(), [true; 2]);
}
