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

    shoal(host, &deploy);
    assert!(
        shoal(
            host,
            "service inspect shop_web --format {{.Spec.TaskTemplate.ContainerSpec.Image}}"
        )
        .contains(&digest)
    );
}
