//! The objects that a project has in the cluster.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    wire::{
        NetworkCreate, NetworkInspect, Secret, Service, ServiceSpec, Task, TaskState, UpdateState,
    },
};

use super::{
    stack::NAMESPACE,
    step::{Content, Submission},
};

/// The stack's objects in the cluster, its external secrets and configs, and all networks.
#[derive(Debug, Clone, Default)]
pub struct Existing {
    pub networks: Vec<NetworkInspect>,
    pub secrets: Vec<Secret>,
    pub configs: Vec<Secret>,
    pub services: Vec<Service>,
    pub replaced: Replaced,
    /// The names of the one-shot services that have succeeded, and run again only if they change.
    pub completed: BTreeSet<String>,
    /// The names of the services that have already run for this release.
    pub settled: BTreeSet<String>,
    /// A restore or a failover has taken back what the migrations did.
    pub lacks_migrations: bool,
    /// The names of the services of a stopped project.
    pub stopped: BTreeSet<String>,
}

impl Existing {
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .find(|service| service.spec.name == name)
    }

    pub fn data(&self, kind: DataKind, name: &str) -> Option<&Secret> {
        let objects = match kind {
            DataKind::Secret => &self.secrets,
            DataKind::Config => &self.configs,
        };
        objects.iter().find(|object| object.spec.name == name)
    }

    pub fn content(&self, kind: DataKind, name: &str) -> Content {
        if self.replaced.of(kind).iter().any(|other| other == name) {
            return Content::Replaced;
        }
        self.data(kind, name)
            .map_or(Content::New, |object| Content::Same(object.id.clone()))
    }

    /// Takes the objects of `newer`. A secret or config that someone else has stored meanwhile has
    /// unknown content, so it counts as replaced.
    pub fn refresh(&mut self, mut newer: Self) {
        let changed = |kind, objects: &[Secret]| {
            let others = objects.iter().filter(|new| {
                let old = self.data(kind, &new.spec.name);
                old.is_none_or(|old| old.id != new.id)
            });
            let names = others.map(|new| new.spec.name.clone());
            names.chain(self.replaced.of(kind).to_vec()).collect()
        };

        newer.replaced = Replaced {
            secrets: changed(DataKind::Secret, &newer.secrets),
            configs: changed(DataKind::Config, &newer.configs),
            reverted: self.replaced.reverted.clone(),
            is_unsupported: self.replaced.is_unsupported,
        };
        *self = newer;
    }

    /// Returns the service's spec with the IDs of the secrets and configs that keep their content.
    pub fn bind(&self, submission: &Submission) -> ServiceSpec {
        submission.bind(|kind, name| match self.content(kind, name) {
            Content::Same(id) => Some(id),
            Content::New | Content::Replaced => None,
        })
    }

    pub(crate) fn has_network(&self, network: &NetworkCreate) -> bool {
        self.networks.iter().any(|old| {
            let stack = old.labels.as_ref().and_then(|labels| labels.get(NAMESPACE));
            old.name == network.name && stack == network.labels.get(NAMESPACE)
        })
    }
}

/// The names of the existing secrets and configs whose content differs from the Compose files.
#[derive(Debug, Clone, Default)]
pub struct Replaced {
    pub secrets: Vec<String>,
    pub configs: Vec<String>,
    /// The secrets whose new content an earlier deployment had.
    pub reverted: Vec<String>,
    /// The leader runs Docker, which cannot replace content. The lists are empty.
    pub is_unsupported: bool,
}

impl Replaced {
    pub fn of(&self, kind: DataKind) -> &[String] {
        match kind {
            DataKind::Secret => &self.secrets,
            DataKind::Config => &self.configs,
        }
    }
}

/// The services and tasks of a stack at one time.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub services: Vec<Service>,
    pub tasks: Vec<Task>,
}

impl Snapshot {
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .find(|service| service.spec.name == name)
    }

    /// Returns whether the service's current image has started, and has not failed in the last task.
    pub fn is_healthy(&self, service: &Service) -> bool {
        let own = self.tasks.iter().filter(|task| {
            task.service_id == service.id
                && task
                    .spec
                    .container_spec
                    .iter()
                    .any(|container| container.image == service.spec.image())
        });
        let is_paused = matches!(
            service.update_state(),
            UpdateState::Paused | UpdateState::RollbackPaused
        );
        !is_paused
            && own.max_by_key(|task| task.created_at).is_some_and(|task| {
                matches!(task.status.state, TaskState::Starting | TaskState::Running)
            })
    }

    /// Returns whether `spec` is restarted only on failure, and has turned out to be a one-time
    /// command: the last task that ran its program has completed.
    pub(crate) fn has_completed(&self, spec: &ServiceSpec) -> bool {
        let policy = spec.task_template.restart_policy.as_ref();
        let service = self
            .service(&spec.name)
            .filter(|_| policy.is_some_and(|policy| policy.condition == "on-failure"));
        let (Some(service), Some(wanted)) = (service, &spec.task_template.container_spec) else {
            return false;
        };

        let program = (&wanted.image, &wanted.command, &wanted.args, &wanted.env);
        let runs = self.tasks.iter().filter(|task| {
            let mut containers = task.spec.container_spec.iter();
            task.service_id == service.id
                && containers.any(|c| (&c.image, &c.command, &c.args, &c.env) == program)
        });
        let last = runs.max_by_key(|task| task.created_at);
        last.is_some_and(|task| task.status.state == TaskState::Complete)
    }
}

/// The properties of the cluster that the defaults depend on.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cluster {
    pub can_encrypt: bool,
    /// The swarm has several nodes, and does not encrypt all traffic between them.
    pub has_plain_traffic: bool,
    /// The swarm has a default volume policy.
    pub has_volume_policy: bool,
    pub reads_traefik_labels: bool,
}
