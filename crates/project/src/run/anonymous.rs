//! The plan's lines about anonymous volumes, including those that an image declares.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{client::Client, convert::options, wire::ServiceSpec};

use super::retry::concurrently;
use crate::model::{desired::Desired, existing::Existing, service_list, spec::mounts};

/// Returns the lines. The volumes of an image are known only if the manager has that image.
///
/// `api` is `None` if the caller may not inspect images. `images` has the image of each service.
pub async fn notes(
    api: Option<&Client>,
    desired: &Desired,
    images: &BTreeMap<String, String>,
    existing: &Existing,
) -> Vec<String> {
    let lookups = desired
        .specs()
        .map(async |spec| api?.image(images.get(&spec.name)?).await.ok());

    let (mut lines, mut unknown) = (Vec::new(), Vec::new());
    for (spec, image) in desired.specs().zip(concurrently(lookups).await) {
        if image.is_none() && existing.service(&spec.name).is_none() {
            unknown.push(spec.name.clone());
        }
        let declared = image
            .and_then(|image| image.config.volumes)
            .unwrap_or_default();
        let targets = targets(spec, declared.keys());
        if !targets.is_empty() {
            let fate = fate(spec);
            lines.push(format!(
                "Anonymous volumes of {} ({targets}) {fate}",
                spec.name
            ));
        }
    }

    if !unknown.is_empty() {
        let fate = fate(&ServiceSpec::default());
        lines.push(format!(
            "If an image declares other volumes, these {fate}: {}",
            service_list::of(&unknown, desired)
        ));
    }
    lines
}

/// Lists the paths of a service's anonymous volumes.
fn targets<'a>(spec: &'a ServiceSpec, of_image: impl Iterator<Item = &'a String>) -> String {
    let mut targets: BTreeSet<&str> = of_image.map(|path| path.trim_end_matches('/')).collect();
    for mount in mounts(spec) {
        let target = mount.target.trim_end_matches('/');
        if mount.kind == "volume" && mount.source.is_empty() && mount.volume_options.is_none() {
            targets.insert(target);
        } else {
            targets.remove(target);
        }
    }
    Vec::from_iter(targets).join(", ")
}

fn fate(spec: &ServiceSpec) -> &'static str {
    if spec
        .labels
        .get(options::COMPOSE)
        .is_some_and(|value| value == "false")
    {
        "may start empty in each new task, because the service has Swarm's rules"
    } else if spec.mode.is_job() {
        "start empty in every run"
    } else {
        "are kept unless their node is lost, and updates stop the old task first"
    }
}
