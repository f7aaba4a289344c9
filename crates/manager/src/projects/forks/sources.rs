//! Finds the data that a fork gets copies of, and the nodes that have it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Slot, Timestamp,
    fork::{self, Fork as Rules, Setup},
    host_path,
    object::{Fork, ForkPurpose, NodeDescription, Service, Task, TaskSlot, kind},
    spec::{Mount, MountKind},
    template::{self, Scope},
};

use super::request::Request;
use crate::{
    ControlError, error_chain,
    projects::points::copies::{Origin, Part},
    volumes::{
        anonymous,
        lifecycle::{self, Action},
        mounts::next_task,
        nodes::is_drained,
        operations::lost_node,
        split,
    },
};

pub(super) fn services<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = &'a Service> {
    let all = state.services_in_stack(stack).map(|own| &**own);
    all.filter(|own| !own.spec.is_one_off())
}

/// Returns the services that a fork of `source` gets copies of.
pub(super) fn members<'a>(
    state: &'a State,
    source: &'a str,
    setup: &'a Setup,
) -> impl Iterator<Item = &'a Service> {
    let included = setup
        .include
        .iter()
        .flat_map(|stack| services(state, stack));
    services(state, source)
        .chain(included)
        .filter(|own| !setup.exclude.contains(&own.spec.name))
}

/// Returns the task whose data the only replica of a fork gets: the first slot's newest one.
pub(super) fn model_task<'a>(state: &'a State, service: &Service) -> Option<&'a Task> {
    let is_global = |task: &Task| matches!(task.slot, TaskSlot::Node(_));
    let tasks = state.tasks_of(service.id).map(|task| &**task);
    tasks
        .filter(|task| split::has_started(task))
        .min_by_key(|task| {
            let has_left = is_global(task) && !task.desired.wants_run();
            (has_left, task.slot.clone(), Reverse(task.meta.created_at))
        })
}

/// Returns why `node` cannot hold a copy.
fn unavailable(state: &State, node: NodeId) -> Option<String> {
    lost_node(state, node).or_else(|| {
        let drained = state.node(&node).filter(|node| is_drained(node))?;
        Some(format!("node {} is drained", drained.description.hostname))
    })
}

/// Returns whether a service that should run has not started since its node was lost or drained.
pub(crate) fn waits_for_node(state: &State, stack: &str) -> bool {
    services(state, stack).any(|service| {
        let node = model_task(state, service).and_then(|task| task.node);
        let mut tasks = state.tasks_of(service.id);
        node.is_some_and(|node| unavailable(state, node).is_some())
            && tasks.any(|task| !task.status.state.is_terminal())
    })
}

/// Returns the anonymous volumes that tasks may have, but that no node has reported. Only the nodes
/// know whether an image declares any.
pub(super) fn unreported(state: &State, request: &Request) -> BTreeMap<NodeId, Vec<String>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for task in
        members(state, &request.source, &request.setup).filter_map(|own| model_task(state, own))
    {
        if let Some((node, name)) = task.node.zip(task.anonymous_volume())
            && state.volume_copies(&name).next().is_none()
            && lost_node(state, node).is_none()
        {
            names.entry(node).or_default().push(name);
        }
    }
    names
}

/// Returns the host paths that become volumes. None lies within another.
pub(super) fn paths(state: &State, request: &Request) -> BTreeSet<PathBuf> {
    let mut all =
        fork::host_paths(members(state, &request.source, &request.setup).map(|own| &own.spec));
    let extra = request.extra.iter().map(PathBuf::from);
    all.extend(extra.filter(|path| path.is_absolute() && host_path::is_data(path)));

    let is_outermost = |path: &&PathBuf| !path.ancestors().skip(1).any(|above| all.contains(above));
    all.iter().filter(is_outermost).cloned().collect()
}

/// Returns the full names of the volumes and paths that start empty.
pub(super) fn empty(state: &State, request: &Request) -> Result<BTreeSet<String>, ControlError> {
    let mut known: BTreeMap<String, String> = request
        .extra
        .iter()
        .map(|own| (own.clone(), own.clone()))
        .collect();
    for service in members(state, &request.source, &request.setup) {
        for mount in &service.spec.task.container.mounts {
            let path =
                fork::path_of(&service.spec, &mount.kind).map(|own| own.display().to_string());
            let name = volume_name(mount).map(|own| fork::resolved(&service.spec, own));
            for key in path.iter().chain(&name) {
                known.insert(key.clone(), path.as_ref().unwrap_or(key).clone());
            }
        }
    }
    for entry in crate::projects::deployments::data::entries(state, &request.source) {
        if !entry.alias.is_empty() {
            known.insert(entry.alias, entry.source);
        }
    }

    let (roots, mut empty) = (paths(state, request), BTreeSet::new());
    for given in &request.empty {
        let invalid = |problem: String| {
            ControlError::invalid("Empty", format!("{given} cannot start empty: {problem}"))
        };
        let found = known
            .get(&format!("{}_{given}", request.source))
            .or_else(|| known.get(given));
        // A project's files may name a volume that only their own release has.
        if found.is_none() && request.purpose == ForkPurpose::Debugging {
            let names = known.into_keys().collect::<Vec<_>>().join(", ");
            return Err(invalid(format!(
                "{} does not mount it. It mounts [{names}]",
                request.source
            )));
        }

        let name = found.unwrap_or(given);
        if let Some(root) = Path::new(name)
            .ancestors()
            .skip(1)
            .find(|above| roots.contains(*above))
        {
            return Err(invalid(format!(
                "it is a part of {}, so name that path",
                root.display()
            )));
        }
        empty.insert(name.clone());
    }
    Ok(empty)
}

fn volume_name(mount: &Mount) -> Option<&str> {
    match &mount.kind {
        MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. }
            if !name.is_empty() =>
        {
            Some(name)
        }
        _ => None,
    }
}

/// Returns the copies to make. `forecast` has the services of both the source and the fork.
pub(super) fn find(
    forecast: &State,
    rules: &Rules,
    extra: &[String],
    now: Timestamp,
) -> Result<Vec<Part>, ControlError> {
    let mut search = Search {
        state: forecast,
        rules,
        now,
        parts: BTreeMap::new(),
    };
    for root in &rules.paths {
        search.add_path(root)?;
    }
    for service in members(forecast, &rules.source, &rules.setup) {
        if let Some(copy) = forecast.service_named(&rules.rename(&service.spec.name)) {
            search.add_service(service, copy)?;
        }
    }
    for name in extra.iter().filter(|name| !rules.empty.contains(*name)) {
        search.add_volume(name, &rules.rename(name), None)?;
    }
    Ok(search.parts.into_values().collect())
}

fn refusal(source: &str, reason: &str) -> ControlError {
    ControlError::precondition(format!(
        "cannot copy {source}: {reason}. To start without its data, use --empty or x-rehearse.empty"
    ))
}

struct Search<'a> {
    state: &'a State,
    rules: &'a Rules,
    now: Timestamp,
    /// By their names in the fork.
    parts: BTreeMap<String, Part>,
}

impl Search<'_> {
    fn add_service(&mut self, service: &Service, copy: &Service) -> Result<(), ControlError> {
        let model = model_task(self.state, service);
        let (mut old, new) = (next_task(service, Slot(1)), next_task(copy, Slot(1)));
        if let Some(model) = model {
            old.slot = model.slot.clone();
        }
        let running = model.filter(|task| !task.status.state.is_terminal());

        let mut nodes = BTreeSet::new();
        for (from, to) in old
            .spec
            .container
            .mounts
            .iter()
            .zip(&new.spec.container.mounts)
        {
            let MountKind::Volume {
                name,
                labels,
                driver_options,
                ..
            } = &to.kind
            else {
                continue;
            };
            let target = template::expanded(name, &new, &NodeDescription::default());

            // The rules give their label to host paths and to volumes that start empty.
            let has_data = fork::source_of(labels).is_none() && driver_options.is_empty();
            if let Some(source) = volume_name(from).filter(|_| has_data) {
                if template::scope(name) == Scope::Task {
                    let source = fork::resolved(&service.spec, source);
                    return Err(refusal(&source, "its name depends on the node or the task"));
                }
                let source = template::expanded(source, &old, &NodeDescription::default());
                let node =
                    running.filter(|task| split::access(self.state, task, &source).is_some());
                self.add_volume(&source, &target, node.and_then(|task| task.node))?;
            }
            if let Some(part) = self.parts.get_mut(&target) {
                part.labels.extend(labels.clone());
                nodes.insert(part.node);
            }
        }
        if nodes.len() > 1 {
            return Err(refusal(
                &service.spec.name,
                "the data that it shares with other services is on several nodes",
            ));
        }

        self.add_anonymous(&old.anonymous_prefix(), &new.anonymous_prefix(), running)
    }

    /// Adds the newest generation of a slot's anonymous volumes.
    fn add_anonymous(
        &mut self,
        old: &str,
        new: &str,
        running: Option<&Task>,
    ) -> Result<(), ControlError> {
        let reported = anonymous::copies(self.state, old).map(|(name, ..)| name);
        let recorded = self
            .state
            .volumes()
            .map(|own| &own.name)
            .filter(|name| name.starts_with(old));
        let Some(source) = reported.chain(recorded).max().cloned() else {
            return Ok(());
        };

        let target = source.replacen(old, new, 1);
        self.add_volume(&source, &target, running.and_then(|task| task.node))
    }

    /// Adds a volume, unless no task has created it yet. A task uses it on the node `used_on`.
    fn add_volume(
        &mut self,
        source: &str,
        target: &str,
        used_on: Option<NodeId>,
    ) -> Result<(), ControlError> {
        let state = self.state;
        let holders = split::holders(state, source);
        if holders.len() > 1
            && used_on.is_none_or(|node| !split::is_node_local(state, source, node))
        {
            return Err(refusal(
                source,
                "several nodes have different data under that name; see shoal status",
            ));
        }

        let node = if let Some(volume) = state.volume(source) {
            lifecycle::check(state, volume, Action::Snapshot, self.now)
                .map_err(|error| refusal(source, &error_chain(&error)))?;
            let exists = volume.body.must_exist()
                || used_on.is_some()
                || state.volume_copies(source).next().is_some();
            volume.body.home.filter(|_| exists)
        } else {
            let mut any = state.volume_copies(source).map(|(node, _)| node.id);
            let holder = holders.first().copied().filter(|_| holders.len() == 1);
            holder.or(used_on).or_else(|| any.next())
        };
        node.map_or(Ok(()), |node| {
            self.add(Origin::Volume(source.to_owned()), target, node)
        })
    }

    /// Adds a host path, preferably from the node of a task that writes to it.
    fn add_path(&mut self, root: &Path) -> Result<(), ControlError> {
        let (state, rules) = (self.state, self.rules);
        if rules.empty.iter().any(|own| root == Path::new(own)) {
            return Ok(());
        }

        let users = members(state, &rules.source, &rules.setup).filter_map(|service| {
            let mounts = service.spec.task.container.mounts.iter().filter(|mount| {
                fork::path_of(&service.spec, &mount.kind).is_some_and(|own| own.starts_with(root))
            });
            Some((
                mounts.map(|mount| mount.read_only).min()?,
                model_task(state, service)?.node?,
            ))
        });
        let users: BTreeSet<(bool, NodeId)> = users.collect();
        if users.iter().filter(|(read_only, _)| !read_only).count() > 1 {
            return Err(refusal(
                &root.to_string_lossy(),
                "services write to it on several nodes",
            ));
        }

        let homes = state.get_by_name::<kind::Homes>(&rules.source);
        let node = users
            .first()
            .map(|(_, node)| *node)
            .or_else(|| homes?.body.paths.get(root)?.first().copied())
            .or_else(|| {
                state
                    .nodes()
                    .next()
                    .filter(|_| state.nodes().count() == 1)
                    .map(|own| own.id)
            })
            .ok_or_else(|| {
                refusal(
                    &root.to_string_lossy(),
                    "no task has mounted it, so its node is unknown",
                )
            })?;
        self.add(
            Origin::HostPath(root.to_owned()),
            &rules.path_volume(root),
            node,
        )
    }

    fn add(&mut self, origin: Origin, name: &str, node: NodeId) -> Result<(), ControlError> {
        if let Some(reason) = unavailable(self.state, node) {
            return Err(refusal(&origin.key(), &reason));
        }

        let part = self.parts.entry(name.to_owned()).or_insert_with(|| Part {
            name: name.to_owned(),
            node,
            origin: origin.clone(),
            labels: [(Fork::COPY_LABEL.to_owned(), origin.key())].into(),
        });
        if part.origin == origin {
            return Ok(());
        }
        Err(refusal(
            &origin.key(),
            &format!(
                "its copy would have the same name as that of {}",
                part.origin.key()
            ),
        ))
    }
}
