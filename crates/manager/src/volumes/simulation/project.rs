//! The simulated project: a database, and optionally a web server with a volume of its own.

use std::{collections::BTreeMap, time::Duration};

use shoal_types::spec::{Mount, MountKind, STACK_LABEL, ServiceMode, ServiceSpec, VolumePolicy};

use crate::testing;

pub(super) const STACK: &str = "shop";
pub(super) const FILES: &[&str] = &["files"];
pub(super) const MAX_LOSS: u32 = 20;

/// Returns a database whose volumes have the options `copies` and `failover`.
pub(super) fn spec(names: &[&str], copies: u8, failover: &str) -> ServiceSpec {
    let mut spec = unprotected_spec("db", names);
    set_protection(&mut spec, copies, failover);
    spec
}

pub(super) fn unprotected_spec(service: &str, names: &[&str]) -> ServiceSpec {
    let mut spec = testing::service_spec(service, ServiceMode::Replicated { replicas: 1 });
    spec.task.restart.delay = Duration::ZERO;
    spec.labels.insert(STACK_LABEL.to_owned(), STACK.to_owned());
    spec.extensions.volume_policy = Some(VolumePolicy::Follow);

    for name in names {
        spec.task.container.mounts.push(Mount {
            kind: MountKind::Volume {
                name: (*name).to_owned(),
                no_copy: false,
                labels: BTreeMap::new(),
                driver_options: BTreeMap::new(),
                subpath: String::new(),
            },
            target: format!("/{name}").into(),
            read_only: false,
        });
    }
    spec
}

pub(super) fn set_protection(spec: &mut ServiceSpec, copies: u8, failover: &str) {
    let mut options = vec![("copies", copies.to_string())];
    if copies > 1 {
        options.extend([
            ("every", "5s".to_owned()),
            ("failover", failover.to_owned()),
        ]);
    }
    if failover == "auto" {
        options.push(("max-loss", format!("{MAX_LOSS}s")));
    }

    for mount in &mut spec.task.container.mounts {
        if let MountKind::Volume { labels, .. } = &mut mount.kind {
            let label =
                |(key, value): &(&str, String)| (format!("shoal.protect.{key}"), value.clone());
            *labels = options.iter().map(label).collect();
        }
    }
}

pub(super) fn service_of(volume: &str) -> &'static str {
    if FILES.contains(&volume) { "web" } else { "db" }
}
