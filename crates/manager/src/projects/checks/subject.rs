//! Selects the task of each service that is observed, and what it is compared with.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest as _, Sha256};
use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    behavior::{self, Baseline, Endpoint, Probe, Status},
    database::{BASE_LABEL, Database},
    object::{Service, Task},
    spec::{ContainerSpec, Protocol, stack_of},
};

use super::writers;
use crate::{
    projects::{
        deployments::{self, facts},
        holds,
    },
    routing::is_running,
};

/// The most routes, and the most published ports, of one service that are checked.
const MAX_ENDPOINTS: usize = 16;

#[derive(Debug, Clone, Default)]
pub struct Request {
    /// Otherwise no service gets a connection.
    pub pages: bool,
    /// Store what works.
    pub learn: bool,
    /// Also store what is lost, which makes it a problem.
    pub confirm: bool,
    /// The IDs of the losses that are intended, and of the accepted hazards about host paths.
    pub accept: Vec<String>,
    /// Replaces the recorded dependencies of these services.
    pub depends_on: BTreeMap<String, Vec<String>>,
}

pub(super) struct Subject<'a> {
    pub(super) service: &'a Service,
    /// For a fork, the name of the service in production.
    pub(super) name: String,
    /// A running task, or else the last one that has started.
    pub(super) task: Option<&'a Task>,
    pub(super) baseline: Option<Baseline>,
    pub(super) endpoints: BTreeMap<String, Endpoint>,
    /// The other services that it depends on, or whose names its settings contain.
    pub(super) servers: BTreeSet<&'a str>,
}

pub(super) fn is_enabled(service: &Service) -> bool {
    service
        .spec
        .labels
        .get(behavior::LABEL)
        .is_none_or(|value| value != "false")
}

/// Returns the lasting services of `stack` that should be running.
pub(super) fn all<'a>(state: &'a State, stack: &str, request: &Request) -> Vec<Subject<'a>> {
    let source = state.fork_of(stack).map_or(stack, |fork| &fork.source);
    let recipe = deployments::records(state, source)
        .pop()
        .and_then(|record| record.extensions.recipe.clone());
    let short = |service: &'a Service| {
        let name = service.spec.name.as_str();
        name.strip_prefix(stack)
            .and_then(|rest| rest.strip_prefix('_'))
            .unwrap_or(name)
    };
    let rules = state.fork_of(stack).map(|fork| fork.rules(stack));
    let original = |service: &'a Service| match &rules {
        Some(rules) => rules.original(&service.spec.name),
        None => (stack, service.spec.name.clone()),
    };

    let mut subjects = Vec::new();
    for service in state.services_in_stack(stack) {
        let (spec, (source, name)) = (&service.spec, original(service));
        let is_resting = service.replicas() == Some(0) || service.is_held();
        let is_known = spec.extensions.compose
            || facts::of(state, stack).is_some_and(|all| all.services.contains_key(&name));
        if is_resting || !is_known || spec.mode.is_job() || spec.is_one_off() {
            continue;
        }

        let declared = request
            .depends_on
            .get(&name)
            .cloned()
            .or_else(|| {
                Some(FromIterator::from_iter(
                    recipe.as_ref()?.services.get(&name)?.servers(),
                ))
            })
            .unwrap_or_default();
        let (mentioned, is_database): (BTreeSet<_>, _) = (
            words(&spec.task.container).collect(),
            is_known_database(service),
        );
        let servers = state.services_in_stack(stack).filter(|other| {
            // A database is often named after its application.
            other.id != service.id
                && (declared.contains(&original(other).1)
                    || (!is_database && mentioned.contains(short(other))))
        });
        let servers = servers.map(|other| other.spec.name.as_str()).collect();

        let endpoints = endpoints(state, service);
        let baseline = baseline(state, source, &name, service, &endpoints);
        let task = task(state, service, baseline.as_ref());
        subjects.push(Subject {
            service,
            name,
            task: task.filter(|_| !service.extensions.asleep),
            baseline,
            endpoints,
            servers,
        });
    }
    subjects.sort_by(|a, b| a.name.cmp(&b.name));
    subjects
}

impl Subject<'_> {
    pub(super) fn probe(&self, with_pages: bool) -> Probe {
        let mut probe = Probe::default();
        if with_pages
            && self
                .task
                .is_some_and(|task| task.status.state == TaskState::Running)
        {
            probe.endpoints.clone_from(&self.endpoints);
        }
        let Some(Baseline {
            behavior, image, ..
        }) = &self.baseline
        else {
            return probe;
        };

        for usage in behavior.mounts.values() {
            probe
                .files
                .entry(usage.source.clone())
                .or_default()
                .extend(usage.files.clone());
        }
        for (name, endpoint) in probe.endpoints.iter_mut().filter(|(_, own)| own.is_unknown) {
            let before = behavior
                .pages
                .get(name)
                .map_or(Status::CLOSED, |(_, status)| *status);
            endpoint.is_unknown = !before.is_http();
            // A port with another protocol gets one request for each image.
            endpoint.is_requested &=
                before != Status::OPEN || *image != self.service.spec.task.container.image;
        }
        probe
    }
}

pub(super) fn has_replaced_path(state: &State, task: &Task) -> bool {
    task.node
        .and_then(|id| state.node(&id))
        .is_some_and(|node| {
            let reported = &node.description.extensions.tasks_with_replaced_paths;
            reported.contains(&task.id)
        })
}

/// Replicas may use different directories, so the first slot stands for all, unless a node reports
/// that the host path of another one was replaced. Only a task on that node can later show that the
/// original is back.
fn task<'a>(state: &'a State, service: &Service, baseline: Option<&Baseline>) -> Option<&'a Task> {
    let mut mounts = baseline.iter().flat_map(|own| own.behavior.mounts.values());
    let node_of_original = mounts.find_map(|usage| Some(usage.original?.node));

    let started = state
        .tasks_of(service.id)
        .filter(|task| task.node.is_some() && task.status.state >= TaskState::Starting);
    let best = started.max_by_key(|task| {
        (
            is_running(state, task),
            is_running(state, task) && task.node == node_of_original,
            is_running(state, task) && has_replaced_path(state, task),
            std::cmp::Reverse(&task.slot),
            task.meta.created_at,
        )
    });
    best.map(AsRef::as_ref)
}

fn endpoints(state: &State, service: &Service) -> BTreeMap<String, Endpoint> {
    let routes = &service.spec.extensions.routes;
    let served = routes
        .iter()
        .filter(|route| route.redirect.is_none())
        .take(MAX_ENDPOINTS);
    let pages = served.map(|route| {
        (
            route.url(),
            Endpoint::of_route(route, state.routes().map(|(_, other)| other)),
        )
    });

    let published = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let published = published.filter(|port| {
        port.protocol == Protocol::Tcp && routes.iter().all(|route| route.port != port.target)
    });
    let ports = published.take(MAX_ENDPOINTS).map(|port| {
        let number = if port.published == 0 {
            port.target
        } else {
            port.published
        };
        let endpoint = Endpoint {
            port: port.target,
            is_requested: !is_known_database(service),
            is_unknown: true,
            host: "localhost".to_owned(),
            ..Endpoint::default()
        };
        (format!("port {number}"), endpoint)
    });
    pages.chain(ports).collect()
}

/// A renamed service inherits from the removed one whose page it serves. Otherwise its volumes remember.
fn baseline(
    state: &State,
    stack: &str,
    name: &str,
    service: &Service,
    endpoints: &BTreeMap<String, Endpoint>,
) -> Option<Baseline> {
    let all = facts::of(state, stack).map(|facts| &facts.services);
    if let Some(own) = all.and_then(|all| all.get(name)) {
        return Some(own.clone());
    }

    let removed = all
        .into_iter()
        .flatten()
        .filter(|(name, _)| state.service_named(name).is_none());
    let mut inherited = removed
        .map(|(_, old)| {
            let mut own = old.clone();
            own.behavior
                .pages
                .retain(|name, _| endpoints.contains_key(name));
            facts::forget_mounts(&mut own.behavior);
            own
        })
        .find(|own| !own.behavior.pages.is_empty())
        .or_else(|| before_rename(state, stack, name, service));

    for writer in writers::predecessors(state, stack, service) {
        inherited
            .get_or_insert_default()
            .behavior
            .mounts
            .insert(writer.target.clone(), writer.usage.clone());
    }
    inherited
}

/// Returns the ports and pages that the service `name` had under the former name of its project.
fn before_rename(state: &State, stack: &str, name: &str, service: &Service) -> Option<Baseline> {
    // A rename creates the new services before it holds the old ones. A younger service belongs to
    // another project that has taken the name.
    let former = holds::predecessors(state, stack);
    let mut former = former.filter(|old| service.meta.created_at <= old.meta.updated_at);
    let mut baseline = former.find_map(|old| {
        let former = stack_of(&old.spec.labels)?;
        let is_same = old.spec.name.strip_prefix(former)? == name.strip_prefix(stack)?;
        facts::of(state, former)?
            .services
            .get(&old.spec.name)
            .filter(|_| is_same)
            .cloned()
    })?;

    // The copies of its volumes have other names.
    facts::forget_mounts(&mut baseline.behavior);
    Some(baseline)
}

pub(super) fn is_known_database(service: &Service) -> bool {
    let container = &service.spec.task.container;
    let image = service
        .spec
        .labels
        .get(BASE_LABEL)
        .unwrap_or(&container.image);
    let words: Vec<_> = container
        .command
        .iter()
        .chain(&container.args)
        .map(String::as_str)
        .collect();
    Database::served_by(image, &words).is_some()
}

/// Returns the words in a container's command and values that may be host names or ports.
pub(super) fn words(container: &ContainerSpec) -> impl Iterator<Item = &str> {
    let values = container
        .env
        .iter()
        .filter_map(|entry| Some(entry.split_once('=')?.1));
    let texts = container
        .command
        .iter()
        .chain(&container.args)
        .map(String::as_str)
        .chain(values);
    texts
        .filter(|text| !text.starts_with('/'))
        .flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c)))
}

pub(super) fn fingerprint(container: &ContainerSpec) -> String {
    hex::encode(&Sha256::digest(serde_json::to_vec(container).unwrap_or_default())[..8])
}
