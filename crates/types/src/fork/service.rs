//! Adapts the spec of a service, and keeps its labels in step with the fields derived from them.

use super::{Fork, Ids, LABEL, Refusal};
use crate::{
    anonymous::INHERITED_LABEL,
    host_path::DATA_PATHS_LABEL,
    spec::{
        Autoscale, ContainerOptions, EndpointSpec, Route, ServiceMode, ServiceSpec, VolumePolicy,
        stack_of,
    },
};

/// The starts of the labels whose settings no fork has.
const DROPPED: &[&str] = &[
    Autoscale::LABEL,
    DATA_PATHS_LABEL,
    "caddy",
    "shoal.container.cpu_shares",
    "shoal.container.port_addresses",
    "shoal.schedule",
    "shoal.socket",
    "swarm.cronjob.",
];
/// The starts of the labels that define routes or need them.
const OF_ROUTES: &[&str] = &[Route::LABEL, "shoal.auto-rollback", "traefik."];

/// Names the settings of `spec` whose absence the user of a fork will notice.
pub fn changes(spec: &ServiceSpec) -> Vec<&'static str> {
    let all = [
        (!spec.endpoint.ports.is_empty(), "published ports"),
        (!spec.extensions.routes.is_empty(), "routes"),
        (spec.extensions.schedule.is_some(), "schedule"),
        (spec.extensions.autoscale.is_some(), "autoscaling"),
    ];
    all.into_iter()
        .filter_map(|(is_set, name)| is_set.then_some(name))
        .collect()
}

impl Fork {
    /// Returns the fork's counterpart of a service. `spec` may already be named for the fork.
    pub fn service(&self, spec: &ServiceSpec, ids: &Ids) -> Result<ServiceSpec, Refusal> {
        let mut new = spec.clone();
        let ServiceSpec {
            name,
            labels,
            task,
            mode,
            update: _,
            rollback: _,
            endpoint: EndpointSpec { mode: _, ports },
            extensions,
        } = &mut new;
        let (
            _client_diff,
            volume_policy,
            _single_writer,
            _restart_max_delay,
            schedule,
            _routes,
            _autoscale,
            _confined,
            _compose,
            _group_node,
            _group_with,
            _protects_volumes,
            _keeps_protection,
            _has_pages,
        ) = spec.extensions.all();

        *task = self
            .task(spec, ids)
            .map_err(|refusal| refusal.of("service", name))?
            .into();
        *name = self.rename(name);
        if self.original(name).0 == self.source {
            for (key, value) in &self.setup.environment {
                task.container
                    .env
                    .retain(|entry| entry.split('=').next() != Some(key));
                task.container.env.push(format!("{key}={value}"));
            }
        }
        *mode = single(*mode, schedule.is_some());
        ports.clear();

        let is_among =
            |starts: &[&str], label: &str| starts.iter().any(|start| label.starts_with(start));
        labels.retain(|label, _| !is_among(DROPPED, label));
        if !(self.keeps_routes || Route::are_stand_ins(&extensions.routes))
            || stack_of(labels) != Some(self.name.as_str())
        {
            labels.retain(|label, _| !is_among(OF_ROUTES, label));
            extensions.routes.clear();
        }

        extensions.client_diff = None;
        extensions.schedule = None;
        extensions.autoscale = None;
        extensions.protects_volumes = false;
        extensions.keeps_protection = false;
        // Under a weaker policy, a task could start on a node that lacks the copied data.
        extensions.volume_policy = (*volume_policy).max(Some(VolumePolicy::Follow));
        for other in &mut extensions.group_with {
            *other = self.rename(other);
        }
        if let Some(mark) = &mut extensions.confined {
            mark.stack.clone_from(&self.name);
            mark.volumes = mark
                .volumes
                .iter()
                .map(|volume| self.rename(volume))
                .collect();
        }

        if self.is_rehearsal {
            super::pace::hasten(&mut new);
        }
        self.write_labels(&mut new);
        Ok(new)
    }

    /// The API derives the fields from these labels at the service's next update.
    fn write_labels(&self, spec: &mut ServiceSpec) {
        let options = &spec.task.extensions.options;
        let links: Vec<_> = options
            .links
            .iter()
            .map(|(alias, name)| format!("{name}:{alias}"))
            .collect();
        let values = [
            (LABEL, Some(self.original(&spec.name).0.to_owned())),
            (
                INHERITED_LABEL,
                spec.labels
                    .get(INHERITED_LABEL)
                    .map(|prefix| self.rename(prefix)),
            ),
            (
                VolumePolicy::LABEL,
                spec.extensions
                    .volume_policy
                    .map(|policy| policy.to_string()),
            ),
            (
                ContainerOptions::NETWORK_MODE,
                options
                    .network_owner()
                    .map(|name| format!("service:{name}")),
            ),
            ("shoal.container.links", Some(links.join(","))),
            (
                "shoal.group.with",
                Some(spec.extensions.group_with.join(",")),
            ),
        ];

        for (label, value) in values {
            if let Some(value) = value.filter(|value| !value.is_empty()) {
                spec.labels.insert(label.to_owned(), value);
            }
        }
        self.relabel(&mut spec.labels);
    }
}

/// Returns the mode with at most one task. A job that lost its schedule would run at once.
fn single(mode: ServiceMode, is_scheduled: bool) -> ServiceMode {
    let job = |completions: u64| ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: completions.min(u64::from(!is_scheduled)),
    };
    match mode {
        ServiceMode::Replicated { replicas } => ServiceMode::Replicated {
            replicas: replicas.min(1),
        },
        ServiceMode::Global => ServiceMode::Replicated { replicas: 1 },
        ServiceMode::ReplicatedJob {
            total_completions, ..
        } => job(total_completions),
        ServiceMode::GlobalJob => job(1),
    }
}
