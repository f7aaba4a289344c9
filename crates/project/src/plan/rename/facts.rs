//! Decides what a rename carries, and what keeps it from starting.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    wire::{DataEntry, Map, Service, ServiceSpec, SwarmVolume, Variable, VolumeState},
};
use shoal_compose::{Project, variables::uses::environment};
use shoal_types::{
    anonymous::{inherited_prefix, service_prefix},
    object::{
        is_deployment_config,
        project::{Hold, LeftData, RenamePhase as Phase, Renaming},
    },
    spec::stack_of,
};

use super::names::{Names, SLOT};
use crate::model::{
    existing::Existing,
    spec::{self, has_stopped, mounts},
    stack::Stack,
    survey::Survey,
    variables::{bind::Layout, values},
};

/// The project under one of its names.
#[derive(Default)]
pub struct Side {
    pub name: String,
    /// The Compose files as they read with this name.
    pub files: Project,
    pub existing: Existing,
    pub variables: Vec<Variable>,
    pub recipe: Option<shoal_api_types::wire::Recipe>,
}

#[derive(Default)]
pub struct Facts {
    pub old: Side,
    pub new: Side,
    pub volumes: Vec<SwarmVolume>,
    /// The volume names in the old files that stand for data with another name.
    pub aliases: Vec<DataEntry>,
    /// The services of other stacks.
    pub others: Vec<Service>,
}

impl Side {
    /// Returns the services that have tasks or may get some. Updating the others would run them.
    pub fn lasting(&self) -> impl Iterator<Item = &Service> {
        self.existing.services.iter().filter(|service| {
            service.held.is_some() || !(service.spec.runs_when_updated() || has_stopped(service))
        })
    }

    pub fn hold(&self) -> Option<&Hold> {
        self.existing
            .services
            .iter()
            .find_map(|own| own.hold.as_ref())
    }

    /// Returns how its data relates to that of `other`, if that project has taken over.
    pub fn left_for(&self, other: &str) -> Option<LeftData> {
        match self.hold()? {
            Hold::Renamed { to, data } if to == other => Some(*data),
            _ => None,
        }
    }

    fn name_of(&self, key: &str, given: &str) -> String {
        match given {
            "" => Stack(&self.name).scope(key),
            given => given.to_owned(),
        }
    }

    /// Returns the names that the files give to volumes, and to networks, secrets and configs.
    fn declared(&self) -> [Vec<String>; 2] {
        let files = &self.files;
        let volumes = files
            .volumes
            .iter()
            .map(|(key, volume)| self.name_of(key, &volume.name));
        let networks = files
            .networks
            .iter()
            .map(|(key, network)| self.name_of(key, &network.name));
        let data = files.secrets.iter().chain(&files.configs);
        [
            volumes.collect(),
            networks
                .chain(data.map(|(key, file)| self.name_of(key, &file.name)))
                .collect(),
        ]
    }
}

/// Returns the start of the names of a service's anonymous volumes.
fn anonymous_prefix(service: &Service) -> Option<String> {
    inherited_prefix(&service.spec.labels)
        .or_else(|| Some(service_prefix(&service.spec.name, service.id.parse().ok()?)))
}

impl Facts {
    /// Takes the cluster's part of the facts from the surveys of the old and the new name.
    pub fn refresh(&mut self, surveys: &[Survey; 2], volumes: Vec<SwarmVolume>) {
        for (side, survey) in [&mut self.old, &mut self.new].into_iter().zip(surveys) {
            (side.existing, side.variables) = (survey.existing.clone(), survey.stored().to_vec());
            side.recipe.clone_from(&survey.history.recipe);
            side.existing
                .configs
                .retain(|config| !is_deployment_config(&config.spec.labels));
        }

        let [old, new] = surveys;
        self.volumes = volumes;
        self.aliases.clone_from(&old.history.storage.entries);
        self.aliases.retain(|entry| !entry.alias.is_empty());
        let own = [Some(old.name.as_str()), Some(&new.name)];
        self.others.clone_from(&old.all_services);
        self.others
            .retain(|service| !own.contains(&stack_of(&service.spec.labels)));
    }

    /// Returns the hold of both names in this `phase` of the rename.
    pub(super) fn hold(&self, phase: Phase) -> Hold {
        let (from, to) = (self.old.name.clone(), self.new.name.clone());
        Hold::Renaming(Renaming { from, to, phase })
    }

    /// Returns the phase of `side`, if it takes part in this rename.
    pub(super) fn phase(&self, side: &Side) -> Option<Phase> {
        match side.hold()? {
            Hold::Renaming(own) if own.from == self.old.name && own.to == self.new.name => {
                Some(own.phase)
            }
            _ => None,
        }
    }

    /// Returns whether the new services may have run, so that nothing may be copied again.
    pub fn is_copied(&self) -> bool {
        let has_finished = self.old.left_for(&self.new.name) == Some(LeftData::Earlier)
            && !self.new.existing.services.is_empty();
        has_finished || self.phase(&self.new) == Some(Phase::Copied)
    }

    pub fn names(&self) -> Names {
        let (old, new) = (&self.old, &self.new);
        let ([old_volumes, old_objects], [new_volumes, new_objects]) =
            (old.declared(), new.declared());
        let volumes: Map = old_volumes.into_iter().zip(new_volumes).collect();
        let objects: Map = old_objects.into_iter().zip(new_objects).collect();
        let pair = |declared: &Map, name: &String| {
            let scoped = name
                .strip_prefix(&Stack(&old.name).scope(""))
                .map(|key| Stack(&new.name).scope(key));
            let renamed = declared.get(name).cloned().or(scoped)?;
            (renamed != *name).then(|| (name.clone(), renamed))
        };

        let mut names = Names {
            stack: new.name.clone(),
            volumes: volumes
                .keys()
                .filter_map(|name| pair(&volumes, name))
                .collect(),
            ..Names::default()
        };
        for spec in old.existing.services.iter().map(|service| &service.spec) {
            let short = Layout::of(&Stack(&old.name), &[]).short_name(spec);
            names
                .services
                .insert(spec.name.clone(), Stack(&new.name).scope(short));
            names.containers.insert(
                format!("{}-{short}-1", old.name),
                format!("{}-{short}-1", new.name),
            );
            let mounted = mounts(spec).iter().filter(|mount| mount.kind == "volume");
            names
                .volumes
                .extend(mounted.filter_map(|mount| pair(&volumes, &mount.source)));
        }
        let aliased = self
            .aliases
            .iter()
            .flat_map(|entry| [&entry.alias, &entry.source]);
        names
            .volumes
            .extend(aliased.filter_map(|name| pair(&volumes, name)));
        for network in &old.existing.networks {
            if network.labels.as_ref().and_then(stack_of) == Some(&old.name) {
                let (_, name) = pair(&objects, &network.name).unzip();
                names.networks.insert(
                    network.id.clone(),
                    name.unwrap_or_else(|| network.name.clone()),
                );
            }
        }

        let files = old.existing.secrets.iter().chain(&old.existing.configs);
        names
            .files
            .extend(files.filter_map(|file| pair(&objects, &file.spec.name)));
        for variable in &old.variables {
            let copy = new.variables.iter().find(|copy| copy.spec == variable.spec);
            names
                .files
                .extend(copy.map(|copy| (variable.secret_name.clone(), copy.secret_name.clone())));
        }
        names
    }

    /// Returns the volumes to copy, with their new names. An anonymous one has none until its new
    /// service exists.
    pub fn copies(&self, names: &Names) -> Vec<(&SwarmVolume, Option<String>)> {
        // Both names of such a volume lead to the same storage.
        let deployed = self
            .old
            .existing
            .services
            .iter()
            .flat_map(|service| spec::mounts(&service.spec));
        let mounted = deployed.filter(|mount| {
            let mut drivers = mount
                .volume_options
                .iter()
                .flat_map(|options| &options.driver_config);
            drivers.any(|driver| driver.options.contains_key("device"))
        });
        let mounted: Vec<_> = mounted.map(|mount| mount.source.clone()).collect();

        let stored = self.volumes.iter().filter(|volume| {
            (volume.home.is_some() || !volume.copies.is_empty()) && !mounted.contains(&volume.name)
        });
        let copies = stored.flat_map(|volume| {
            let named = names.volume(&volume.name).map(|name| (volume, Some(name)));
            let anonymous = self.old.lasting().find_map(|service| {
                let slot = volume.name.strip_prefix(&anonymous_prefix(service)?)?;
                let successor = self
                    .new
                    .existing
                    .service(names.services.get(&service.spec.name)?);
                Some((
                    volume,
                    successor
                        .and_then(anonymous_prefix)
                        .map(|prefix| prefix + slot),
                ))
            });
            named.into_iter().chain(anonymous)
        });
        copies.collect()
    }

    pub(crate) fn has_volume(&self, name: &str) -> bool {
        self.volumes
            .iter()
            .any(|volume| volume.name == name && !volume.copies.is_empty())
    }

    /// Returns the volumes whose copy does not exist yet.
    pub fn uncopied(&self) -> Vec<&str> {
        let exists = |name: &String| {
            self.volumes
                .iter()
                .any(|own| own.name == *name && !own.copies.is_empty())
        };
        let mut copies = self.copies(&self.names());
        copies.retain(|(_, to)| !self.is_copied() && !to.as_ref().is_some_and(exists));
        copies
            .into_iter()
            .map(|(from, _)| from.name.as_str())
            .collect()
    }

    pub fn lines(&self, names: &Names) -> Vec<String> {
        let (old, new) = (&self.old.name, &self.new.name);
        if self.is_copied() {
            return vec![format!(
                "Start the services of {new}, which already has the data"
            )];
        }

        let mut lines = vec![format!(
            "Stop all services of {old}. They are down while the last changes are copied"
        )];
        let copies = self.copies(names);
        for volume in &self.volumes {
            let name = &volume.name;
            match copies.iter().find(|(copied, _)| copied.name == *name) {
                Some((_, Some(to))) => lines.push(format!("Copy volume {name} to {to}")),
                Some((_, None)) => lines.push(format!("Copy volume {name}")),
                None if name.starts_with(&Stack(old).scope("")) => {
                    lines.push(format!("Leave volume {name} as it is"));
                }
                None => {}
            }
        }
        lines.push("Copy the networks, secrets, configs and stored variables".to_owned());
        for (name, renamed) in &names.services {
            lines.push(
                match self
                    .old
                    .lasting()
                    .find(|service| service.spec.name == *name)
                {
                    Some(service) => format!(
                        "Start {renamed} from {}, with the ports and routes of {name}",
                        service.spec.image()
                    ),
                    None => format!(
                        "WARNING: {name} has ended, and runs again with the next deployment"
                    ),
                },
            );
        }
        lines.push(format!(
            "The history, logs, snapshots, backups, registry logins, tokens and colleagues' access stay with {old}. Its alerts move, and {new} gets its backup rules"
        ));
        if self.old.recipe.iter().any(|own| own.updates.is_some()) {
            lines.push(format!(
                "WARNING: x-updates has no effect until the next deployment of {new}"
            ));
        }
        lines
    }

    /// Returns the reasons why the rename would lose something, each with its fix.
    pub(crate) fn obstacles(&self, names: &Names) -> BTreeSet<String> {
        let (old, new) = (&self.old, &self.new);
        if self.is_copied() {
            return BTreeSet::new();
        }

        let is_begun = self.phase(new) == Some(Phase::Copying);
        let is_stopped = old.lasting().all(Service::is_held);
        let has_objects = !(new.existing.services.is_empty()
            && new.existing.secrets.is_empty()
            && new.existing.configs.is_empty()
            && new.variables.is_empty());
        let mut targets = self
            .copies(names)
            .into_iter()
            .filter_map(|(_, to)| to)
            .chain(names.volumes.values().cloned());
        let has_volumes = targets.any(|name| self.has_volume(&name));

        let mut found = BTreeSet::new();
        if new.left_for(&old.name) == Some(LeftData::Later)
            || self.phase(new) == Some(Phase::Undoing)
        {
            found.insert(format!(
                "{0} already has the data from before an undo, and may have the only copy of some writes: continue with it by shoal project -p {0} rename --undo {1}, or give those up with shoal project -p {0} rm --volumes",
                new.name, self.old.name
            ));
        } else if (has_objects && !is_begun) || (has_volumes && !(is_begun && is_stopped)) {
            found.insert(format!(
                "{0} already has services, volumes, secrets or variables: choose another name, or delete them with shoal project -p {0} rm --volumes",
                new.name
            ));
        }
        self.check_files(names, &mut found);
        self.check_volumes(names, &mut found);
        self.check_services(names, &mut found);
        self.check_references(names, &mut found);
        found
    }

    /// The next deployment must find everything under the names that the files give.
    fn check_files(&self, names: &Names, found: &mut BTreeSet<String>) {
        let (old, new) = (&self.old, &self.new);
        for ((key, before), after) in old
            .files
            .services
            .0
            .iter()
            .zip(new.files.services.0.values())
        {
            if before.environment != after.environment || before.volumes != after.volumes {
                found.insert(format!("services.{key} uses COMPOSE_PROJECT_NAME in its environment or mounts, and may not find its data: write {} there", old.name));
            }
        }
        for (key, network) in &old.files.networks {
            if !network.ipam.config.is_empty() {
                found.insert(format!("networks.{key} has a subnet, which only one network can have: deploy without it first"));
            }
        }

        let networks = old
            .existing
            .networks
            .iter()
            .filter(|network| names.networks.get(&network.id) == Some(&network.name));
        let files = old
            .existing
            .secrets
            .iter()
            .chain(&old.existing.configs)
            .map(|file| &file.spec.name);
        let files = files.filter(|name| !names.files.contains_key(*name));
        let externals = old
            .files
            .networks
            .values()
            .filter(|network| network.external.external)
            .map(|network| &network.name);
        let data = old.files.secrets.values().chain(old.files.configs.values());
        let externals: Vec<_> = externals
            .chain(
                data.filter(|file| file.external.external)
                    .map(|file| &file.name),
            )
            .collect();
        for name in networks
            .map(|network| &network.name)
            .chain(files)
            .filter(|name| !externals.contains(name))
        {
            found.insert(format!(
                "{name} has a fixed name, and belongs to {}: declare it with external: true",
                old.name
            ));
        }
    }

    fn check_volumes(&self, names: &Names, found: &mut BTreeSet<String>) {
        for (key, volume) in &self.old.files.volumes {
            let name = self.old.name_of(key, &volume.name);
            if !matches!(volume.driver.as_str(), "" | "local") && names.volumes.contains_key(&name)
            {
                found.insert(format!(
                    "volumes.{key} belongs to a plugin, and cannot be copied: give it name: {name}"
                ));
            }
        }

        for (volume, _) in self.copies(names) {
            let is_single = volume.home.is_none() && volume.copies.len() == 1;
            if volume.status != VolumeState::Ready && !is_single {
                found.insert(format!(
                    "volume {} is not ready on one node: see shoal volume ls --cluster",
                    volume.name
                ));
            }
        }
    }

    fn check_services(&self, names: &Names, found: &mut BTreeSet<String>) {
        let old = &self.old;
        let continues = self.phase(old).is_some()
            || old
                .left_for(&self.new.name)
                .is_some_and(|data| data != LeftData::Incomplete);
        if let Some(other) = old
            .hold()
            .and_then(|hold| hold.partner(&old.name))
            .filter(|_| !continues)
        {
            found.insert(format!(
                "{} is part of a rename with {other}: finish or undo that first",
                old.name
            ));
        }

        for service in &old.existing.services {
            let (spec, name) = (&service.spec, &service.spec.name);
            for source in mounts(spec).iter().map(|mount| &mount.source) {
                let is_renamed = names.volumes.contains_key(source) || source.contains(".Service.");
                if is_renamed && source.replacen(SLOT, "", 1).contains("{{") {
                    found.insert(format!("{name} mounts {source}, whose volumes cannot be listed: use no template except {SLOT}"));
                }
            }

            if old.lasting().all(|other| other.id != service.id) {
                let prefix = anonymous_prefix(service);
                if prefix.is_some_and(|prefix| {
                    self.volumes
                        .iter()
                        .any(|volume| volume.name.starts_with(&prefix))
                }) {
                    found.insert(format!("{name} has ended, and would lose its anonymous volumes: start it, or remove it with shoal service rm {name}"));
                }
                continue;
            }

            let is_stored = |id: &String| {
                id.is_empty()
                    || old
                        .variables
                        .iter()
                        .any(|v| v.id == *id && v.pattern.is_empty())
            };
            let has_old_file = DataKind::ALL.into_iter().any(|kind| {
                let mut files = spec::files(spec, kind).iter();
                files.any(|file| {
                    old.existing
                        .data(kind, file.source())
                        .is_some_and(|current| current.id != file.id())
                })
            });
            if has_old_file || !values(spec).values().all(is_stored) {
                found.insert(format!("{name} lacks the current value of a variable, secret or config: run shoal deploy first"));
            }
        }
    }

    fn shares_network(&self, spec: &ServiceSpec) -> bool {
        let mut own = self
            .old
            .existing
            .services
            .iter()
            .flat_map(|old| &old.spec.task_template.networks);
        own.any(|network| {
            spec.task_template
                .networks
                .iter()
                .any(|used| used.target == network.target)
        })
    }

    /// Finds the services that would keep using an old name.
    fn check_references(&self, names: &Names, found: &mut BTreeSet<String>) {
        for spec in self.others.iter().map(|other| &other.spec) {
            let uses_volume = mounts(spec)
                .iter()
                .any(|mount| names.volume(&mount.source).is_some());
            let uses_network = self.old.existing.networks.iter().any(|network| {
                names
                    .networks
                    .get(&network.id)
                    .is_some_and(|new| *new != network.name)
                    && spec
                        .task_template
                        .networks
                        .iter()
                        .any(|used| used.target == network.id)
            });
            if uses_volume || uses_network {
                found.insert(format!("{} uses a volume or network of {}: declare that with its full name and external: true", spec.name, self.old.name));
            }
        }

        for spec in self
            .others
            .iter()
            .chain(&self.old.existing.services)
            .map(|service| &service.spec)
        {
            // Within the project, the same text is often the name of a database or of its user.
            let is_own = self.old.existing.service(&spec.name).is_some();
            let is_foreign = !is_own && self.shares_network(spec);
            for text in environment(spec).iter().chain(spec.labels.values()) {
                for host in names
                    .services
                    .keys()
                    .chain(names.containers.keys())
                    .filter(|host| {
                        has_host(text, host)
                            || (is_foreign && is_value(text, host))
                            || (is_own && has_port(text, host))
                    })
                {
                    found.insert(format!(
                        "{} connects to {host}: use the service's short name or an alias",
                        spec.name
                    ));
                }
            }
        }
    }
}

/// Returns whether a variable's value is `host`, with or without a port.
fn is_value(entry: &str, host: &str) -> bool {
    entry
        .split_once('=')
        .is_some_and(|(_, value)| value.split(':').next() == Some(host))
}

fn has_host(text: &str, host: &str) -> bool {
    text.match_indices(host).any(|(at, _)| {
        let (before, after) = (&text[..at], &text[at + host.len()..]);
        let is_user = before.ends_with("//") && after.contains('@');
        ["//", "@", "HOST=", "forward-auth="]
            .iter()
            .any(|start| before.ends_with(start))
            && (after.is_empty() || after.starts_with([':', '/', ',']))
            && !is_user
    })
}

/// Returns whether a variable's value, or an item of its list, is `host` with a port.
fn has_port(entry: &str, host: &str) -> bool {
    let mut items = entry.split(['=', ',']).skip(1);
    items.any(|item| {
        item.split_once(':').is_some_and(|(name, port)| {
            name == host && port.starts_with(|c: char| c.is_ascii_digit())
        })
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_with_a_port_is_a_host() {
        for (text, expected) in [
            ("ADDR=shop_db:5432", true),
            ("BROKERS=other:9092,shop_db:9092", true),
            ("DATABASE=shop_db", false),
            ("LOGIN=shop_db:secret", false),
        ] {
            assert_eq!(super::has_port(text, "shop_db"), expected, "{text}");
        }
    }
}
