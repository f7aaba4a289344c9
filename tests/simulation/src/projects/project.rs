//! Generates Compose projects whose services share volumes and a host path.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt, rngs::StdRng};
use shoal_types::spec::{
    Bind, FailureAction, Mount, MountKind, STACK_LABEL, ServiceMode, ServiceSpec, UpdateOrder,
    VolumePolicy,
};

use crate::cluster;

const VOLUMES: [&str; 3] = ["app_db", "app_static", "app_uploads"];
const HOST_PATH: &str = "/srv/data";

#[derive(Debug)]
pub(super) struct Project(Vec<Service>);

#[derive(Debug, Default)]
struct Service {
    replicas: u64,
    release: u32,
    /// Maps each mount's source to its read-only flag.
    mounts: BTreeMap<&'static str, bool>,
}

impl Project {
    pub(super) fn random(rng: &mut StdRng) -> Self {
        let count = rng.random_range(2..=4);
        Self((0..count).map(|_| Service::random(rng)).collect())
    }

    pub(super) fn edit(&mut self, rng: &mut StdRng) {
        for service in &mut self.0 {
            match rng.random_range(0..10) {
                0..=3 => service.release += 1,
                4 => service.replicas = rng.random_range(0..=3),
                5 => service.add_mount(rng),
                6 => drop(service.mounts.pop_first()),
                _ => {}
            }
        }
        if rng.random_ratio(1, 5) {
            self.0.push(Service::random(rng));
        }
    }

    /// Returns the project's service specs. If `forms_groups` is false, services that share data
    /// are not grouped, as in release 0.3.0.
    pub(super) fn specs(&self, forms_groups: bool) -> Vec<ServiceSpec> {
        let services = self.0.iter().enumerate();
        services
            .map(|(index, service)| service.spec(&format!("app_s{index}"), forms_groups))
            .collect()
    }
}

impl Service {
    fn random(rng: &mut StdRng) -> Self {
        let mut service = Self {
            replicas: [1, 1, 2, 3][rng.random_range(0..4)],
            ..Self::default()
        };
        for _ in 0..[0, 1, 1, 1, 2][rng.random_range(0..5)] {
            service.add_mount(rng);
        }
        service
    }

    fn add_mount(&mut self, rng: &mut StdRng) {
        if rng.random_ratio(1, 12) {
            self.mounts.insert(HOST_PATH, false);
        } else {
            let volume = VOLUMES[rng.random_range(0..VOLUMES.len())];
            self.mounts.insert(volume, rng.random_ratio(1, 3));
        }
    }

    fn spec(&self, name: &str, forms_groups: bool) -> ServiceSpec {
        let replicas = self.replicas;
        let mut spec = cluster::service(name, "good:1", ServiceMode::Replicated { replicas });
        spec.labels
            .insert(STACK_LABEL.to_owned(), super::STACK.to_owned());
        spec.extensions.compose = forms_groups;
        spec.extensions.volume_policy = Some(VolumePolicy::Follow);

        let writes = self.mounts.values().any(|read_only| !read_only);
        if replicas > 1 || !writes {
            spec.update.order = UpdateOrder::StartFirst;
        }
        spec.update.monitor = Duration::from_secs(1);
        spec.update.failure_action = FailureAction::Rollback;
        spec.rollback.order = spec.update.order;
        spec.task.restart.delay = Duration::from_secs(1);

        let container = &mut spec.task.container;
        container.stop_grace = Duration::from_secs(1);
        container.env = vec![format!("RELEASE={}", self.release)];
        let mounts = self.mounts.iter();
        container.mounts = mounts
            .map(|(source, read_only)| mount(source, *read_only))
            .collect();
        spec
    }
}

fn mount(source: &str, read_only: bool) -> Mount {
    let kind = if source == HOST_PATH {
        MountKind::Bind(Bind {
            source: source.into(),
            propagation: String::new(),
            non_recursive: false,
            create_mountpoint: true,
        })
    } else {
        MountKind::Volume {
            name: source.to_owned(),
            no_copy: false,
            labels: BTreeMap::new(),
            driver_options: BTreeMap::new(),
            subpath: String::new(),
        }
    };
    let target = std::path::Path::new("/mnt").join(source);
    Mount {
        kind,
        target,
        read_only,
    }
}
