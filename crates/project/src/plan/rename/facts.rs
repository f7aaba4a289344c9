//! Decides what a rename carries.

use shoal_api_types::wire::{DataEntry, Map, Service, SwarmVolume, Variable};
use shoal_compose::Project;
use shoal_types::{
    anonymous::{inherited_prefix, service_prefix},
    object::{
        is_deployment_config,
        project::{Hold, LeftData, RenamePhase as Phase, Renaming},
    },
    spec::stack_of,
};

use super::names::Names;
use crate::model::{
    existing::Existing,
    spec::{has_stopped, mounts},
    stack::Stack,
    survey::Survey,
    variables::bind::Layout,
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

    pub(super) fn name_of(&self, key: &str, given: &str) -> String {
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
pub(super) fn anonymous_prefix(service: &Service) -> Option<String> {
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
            .flat_map(|service| mounts(&service.spec));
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
}
