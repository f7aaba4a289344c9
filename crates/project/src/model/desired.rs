//! The desired objects of a stack, computed from its Compose files without contacting the daemon.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::DataKind,
    convert::options,
    wire::{self, NetworkCreate, SecretSpec, ServiceSpec},
};
use shoal_compose::Condition;
use shoal_types::{selection::MountedVersions, spec::Route};

use super::{
    file_keys::Spelling,
    file_reference::FileReference,
    pre_start::{self, Step},
    route,
};

#[derive(Debug, Clone, Default)]
pub struct Desired {
    pub networks: Vec<NetworkCreate>,
    /// The names of the networks that must already exist.
    pub external: Vec<String>,
    pub secrets: Vec<SecretSpec>,
    pub configs: Vec<SecretSpec>,
    /// In the order of deployment.
    pub services: Vec<DesiredService>,
    /// The services of the files that this deployment leaves out, such as those of inactive profiles.
    pub spared: BTreeSet<String>,
    /// The existing services that new ones replace, each with the name of its successor.
    pub renamed: BTreeMap<String, String>,
    /// The value of `--expires`, or 0.
    pub lifetime: i64,
    pub mounted: MountedVersions,
    /// The paths of `mounted` for which each service restarts.
    pub edited: Edited,
    /// The hazards of the host paths that services start to mount.
    pub absent_files: Vec<super::hazard::Hazard>,
}

/// A service whose secrets and configs have not been resolved to IDs yet.
#[derive(Debug, Clone, Default)]
pub struct DesiredService {
    pub spec: ServiceSpec,
    pub secrets: Vec<FileReference>,
    pub configs: Vec<FileReference>,
    pub depends_on: Vec<Dependency>,
    pub pre_start: Vec<Step>,
    pub spelling: Spelling,
    /// Replaces the running spec in the plan's description of the changes.
    pub baseline: Option<ServiceSpec>,
    /// The project builds its image.
    pub is_built: bool,
}

#[derive(Debug, Clone)]
pub struct Dependency {
    /// The name in the cluster.
    pub service: String,
    pub condition: Condition,
    /// Whether its failure keeps the dependant from being deployed.
    pub is_required: bool,
}

impl DesiredService {
    /// The names of the jobs that run the `pre_start` steps.
    pub(crate) fn step_names(&self) -> impl Iterator<Item = String> {
        (0..self.pre_start.len()).map(|index| pre_start::job_name(&self.spec.name, index))
    }

    /// Returns the spec with its secrets and configs. They are sorted, so that reordering them does not replace tasks.
    pub(crate) fn with_files(
        &self,
        secrets: Vec<wire::FileReference>,
        configs: Vec<wire::FileReference>,
    ) -> ServiceSpec {
        let mut spec = self.spec.clone();
        let container = spec.container_mut();
        [container.secrets, container.configs] = [secrets, configs].map(|mut files| {
            files.sort_by(|a, b| (a.source(), a.target()).cmp(&(b.source(), b.target())));
            files
        });
        spec
    }

    /// Returns the spec with its secrets and configs referenced by name only.
    pub fn unresolved(&self) -> ServiceSpec {
        // A spec from the cluster keeps the content that it has.
        if self.secrets.is_empty() && self.configs.is_empty() {
            return self.spec.clone();
        }

        let by_name = |kind, files: &[FileReference]| {
            files.iter().map(|file| file.to_wire(kind, "")).collect()
        };
        self.with_files(
            by_name(DataKind::Secret, &self.secrets),
            by_name(DataKind::Config, &self.configs),
        )
    }
}

impl Desired {
    /// Whether the stack has a service or a `pre_start` job of this name.
    pub(crate) fn has_service(&self, name: &str) -> bool {
        let mut services = self.services.iter();
        services.any(|service| service.spec.name == name || service.step_names().any(|n| n == name))
    }

    pub fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.services.iter().map(|service| &service.spec)
    }

    /// Whether the service `name` is no longer in the Compose files.
    pub fn is_obsolete(&self, name: &str) -> bool {
        !self.has_service(name) && !self.spared.contains(name)
    }

    /// Whether the deployment removes the existing service `name`.
    pub fn removes(&self, name: &str, prunes: bool) -> bool {
        self.renamed.contains_key(name) || (prunes && self.is_obsolete(name))
    }

    /// Whether the deployment waits for the conditions of `depends_on`. `pre_start` steps rely on them, so a stack with
    /// steps always does.
    pub fn awaits_conditions(&self, detach: bool) -> bool {
        !detach || self.services.iter().any(|s| !s.pre_start.is_empty())
    }

    /// Whether another service waits for the service `name` to complete.
    pub(crate) fn must_complete(&self, name: &str) -> bool {
        let mut all = self.services.iter().flat_map(|service| &service.depends_on);
        all.any(|other| other.service == name && other.condition == Condition::Completed)
    }

    /// The values of the services' route labels.
    pub fn routes(&self) -> impl Iterator<Item = &String> {
        let labels = self.services.iter().map(|service| &service.spec.labels);
        labels.flat_map(options::route_labels).map(|(_, text)| text)
    }

    /// The secrets or configs that the stack creates.
    pub fn data(&self, kind: DataKind) -> &[SecretSpec] {
        match kind {
            DataKind::Secret => &self.secrets,
            DataKind::Config => &self.configs,
        }
    }

    /// The names of the secrets or configs that services use but the stack does not create.
    pub(crate) fn external_data(&self, kind: DataKind) -> BTreeSet<&str> {
        let used = self.services.iter().flat_map(|service| match kind {
            DataKind::Secret => &service.secrets,
            DataKind::Config => &service.configs,
        });
        let routes = self.routes().filter(|_| matches!(kind, DataKind::Secret));
        let of_routes =
            routes.flat_map(|text| Route::fields(text).filter_map(route::secret_option));
        used.map(|file| file.source.as_str())
            .chain(of_routes.map(|(_, name)| name))
            .filter(|name| !self.data(kind).iter().any(|spec| spec.name == *name))
            .collect()
    }
}

/// The edited paths, by the name of the service that mounts them.
pub type Edited = BTreeMap<String, Vec<String>>;
