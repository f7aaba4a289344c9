//! Finds the data that a fork gets copies of, and the nodes that have it.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Slot, Timestamp,
    fork::{self, Fork as Rules},
    object::{Fork, NodeDescription, PointSource, Service, Task, kind},
    spec::MountKind,
    template::{self, Scope},
};

use super::sources::{members, model_task, unavailable, volume_name};
use crate::{
    ControlError, error_chain,
    projects::points::{
        Past,
        copies::{Origin, Part},
    },
    schedule::takes_new_tasks,
    volumes::{
        anonymous,
        lifecycle::{self, Action},
        mounts::next_task,
        nodes::home_copy,
        sets, split,
    },
};

/// The data of a fork. The keys are the names of its volumes.
#[derive(Default)]
pub(super) struct Found {
    pub(super) parts: BTreeMap<String, Part>,
    /// Where the restore point has the data.
    pub(super) saved: BTreeMap<String, PointSource>,
    /// The source's volumes that get the data of a donor.
    pub(super) replaces: BTreeMap<String, String>,
    /// The data that does not come from the restore point or the donor.
    pub(super) notes: BTreeSet<String>,
}

/// Returns the copies to make. `forecast` has the services of both the source and the fork.
pub(super) fn find(
    forecast: &State,
    rules: &Rules,
    extra: &[String],
    past: Option<&Past>,
    now: Timestamp,
) -> Result<Found, ControlError> {
    let mut search = Search {
        state: forecast,
        rules,
        past,
        now,
        found: Found::default(),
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

    let found = search.found;
    match (&rules.setup.donor, past) {
        (Some(donor), _) if found.replaces.is_empty() => Err(ControlError::precondition(format!(
            "there is nothing to copy: {} writes to no volume that {donor} has too",
            rules.source
        ))),
        (None, Some(past)) if found.saved.is_empty() => Err(ControlError::precondition(format!(
            "restore point {} has no data that the fork would use: omit --at",
            past.listed.id
        ))),
        _ => Ok(found),
    }
}

struct Search<'a> {
    state: &'a State,
    rules: &'a Rules,
    past: Option<&'a Past>,
    now: Timestamp,
    found: Found,
}

impl<'a> Search<'a> {
    fn refusal(&self, source: &str, reason: &str) -> ControlError {
        let fix = match self.rules.setup.donor {
            Some(_) => {
                "To leave that data of the target as it is, add it to x-copy-data.keep, or pass --keep"
            }
            None => "To start without its data, use --empty or x-rehearse.empty",
        };
        ControlError::precondition(format!("cannot copy {source}: {reason}. {fix}"))
    }

    /// Returns the point that the source itself is taken from.
    fn own_past(&self) -> Option<&'a Past> {
        self.past.filter(|_| self.rules.setup.donor.is_none())
    }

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
                    return Err(self.refusal(&source, "its name depends on the node or the task"));
                }
                let donor = self.rules.setup.donor.as_deref();
                if let Some(donor) = donor.filter(|_| self.is_written(source)) {
                    self.add_donated(donor, &fork::resolved(&service.spec, source), &target)?;
                } else {
                    let source = template::expanded(source, &old, &NodeDescription::default());
                    let node =
                        running.filter(|task| split::access(self.state, task, &source).is_some());
                    self.add_volume(&source, &target, node.and_then(|task| task.node))?;
                }
            }
            if let Some(part) = self.found.parts.get_mut(&target) {
                part.labels.extend(labels.clone());
                nodes.insert(part.node);
            }
        }
        if nodes.len() > 1 {
            return Err(self.refusal(
                &service.spec.name,
                "the data that it shares with other services is on several nodes",
            ));
        }

        self.add_anonymous(&old.anonymous_prefix(), &new.anonymous_prefix(), running)
    }

    fn is_written(&self, volume: &str) -> bool {
        let services = members(self.state, &self.rules.source, &self.rules.setup);
        let mut mounts = services.flat_map(|own| &own.spec.task.container.mounts);
        mounts.any(|mount| !mount.read_only && volume_name(mount) == Some(volume))
    }

    /// Adds the donor's counterpart of the source's volume `own`.
    fn add_donated(&mut self, donor: &str, own: &str, target: &str) -> Result<(), ControlError> {
        let (state, prefix) = (self.state, format!("{}_", self.rules.source));
        if own.contains("{{") {
            return Err(self.refusal(own, "each replica has its own"));
        }
        let Some(short) = own.strip_prefix(&prefix) else {
            return Err(self.refusal(own, "it is external, or has a fixed name"));
        };

        // The name alone could select a volume of the project `DONOR_other`.
        let source = format!("{donor}_{short}");
        match self.past {
            Some(past) => self.add_saved(past, &source, target)?,
            None if sets::project_of(state, &source).as_deref() == Some(donor) => {
                self.add_volume(&source, target, None)?;
            }
            None => {}
        }

        if self.found.parts.contains_key(target) {
            self.found
                .replaces
                .insert(target.to_owned(), own.to_owned());
        } else if (state.volume(own))
            .and_then(|record| home_copy(state, record))
            .is_some_and(|copy| !copy.is_empty)
        {
            let place = match self.past {
                Some(past) => format!("restore point {} of {donor}", past.listed.id),
                None => donor.to_owned(),
            };
            return Err(self.refusal(own, &format!("{place} has no volume {source}")));
        } else {
            self.found
                .notes
                .insert(format!("{own} stays empty: there is no {source} to copy"));
        }
        Ok(())
    }

    /// Adds a volume of the restore point, if that has it.
    fn add_saved(&mut self, past: &Past, source: &str, target: &str) -> Result<(), ControlError> {
        if let Some(reason) = past.point().missing.get(source) {
            let reason = format!("restore point {} lacks it: {reason}", past.listed.id);
            return Err(self.refusal(source, &reason));
        }
        let Some(saved) = past.point().volumes.get(source) else {
            return Ok(());
        };

        // The volumes of one service share a home. If that is lost, they get the same other node.
        let state = self.state;
        let home = state.volume(source).and_then(|own| own.body.home);
        let others = state
            .nodes()
            .filter(|own| takes_new_tasks(own))
            .map(|own| own.id);
        let mut nodes = home.into_iter().chain(others);
        let node = nodes.find(|node| unavailable(state, *node).is_none());
        let node = node.ok_or_else(|| self.refusal(source, "no node is available"))?;

        self.found.saved.insert(target.to_owned(), saved.clone());
        self.add(Origin::Volume(source.to_owned()), target, node)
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
        let past = self.own_past().into_iter().map(Past::point);
        let saved = past.flat_map(|point| point.volumes.keys().chain(point.missing.keys()));
        let saved = saved.filter(|name| name.starts_with(old)).max();
        let Some(source) = saved.or_else(|| reported.chain(recorded).max()).cloned() else {
            return Ok(());
        };
        // A step has its own anonymous volumes, so it could not scrub these.
        if self.rules.setup.donor.is_some() {
            let note = format!("{source} keeps its data, because anonymous volumes are not copied");
            self.found.notes.insert(note);
            return Ok(());
        }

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
        // The current data must never pass for that of the point.
        if let Some(past) = self.own_past() {
            self.add_saved(past, source, target)?;
            if !self.found.parts.contains_key(target) {
                let note = format!("starts empty, because the point does not cover it: {source}");
                self.found.notes.insert(note);
            }
            return Ok(());
        }

        let state = self.state;
        let holders = split::holders(state, source);
        if holders.len() > 1
            && used_on.is_none_or(|node| !split::is_node_local(state, source, node))
        {
            return Err(self.refusal(
                source,
                "several nodes have different data under that name; see shoal status",
            ));
        }

        let node = if let Some(volume) = state.volume(source) {
            lifecycle::check(state, volume, Action::Snapshot, self.now)
                .map_err(|error| self.refusal(source, &error_chain(&error)))?;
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

        if let Some(past) = self.own_past() {
            if let Some(volume) = past.directory(root) {
                return self.add_saved(past, volume, &rules.path_volume(root));
            }
            if past.directories().any(|(_, path)| path.starts_with(root)) {
                let reason = "the restore point has only a directory within it";
                return Err(self.refusal(&root.to_string_lossy(), reason));
            }
            let note = "has its current files, because the point does not cover it";
            self.found
                .notes
                .insert(format!("{note}: {}", root.display()));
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
        let writers = users.iter().filter(|(read_only, _)| !read_only).count();
        if writers > 0 && rules.setup.donor.is_some() {
            let reason = "only volumes can get another project's data, and this is a host path";
            return Err(self.refusal(&root.to_string_lossy(), reason));
        }
        if writers > 1 {
            return Err(self.refusal(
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
                self.refusal(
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
            return Err(self.refusal(&origin.key(), &reason));
        }

        let part = self
            .found
            .parts
            .entry(name.to_owned())
            .or_insert_with(|| Part {
                name: name.to_owned(),
                node,
                origin: origin.clone(),
                labels: [(Fork::COPY_LABEL.to_owned(), origin.key())].into(),
            });
        let other = part.origin.key();
        if other == origin.key() {
            return Ok(());
        }
        let reason = format!("its copy would have the same name as that of {other}");
        Err(self.refusal(&origin.key(), &reason))
    }
}
