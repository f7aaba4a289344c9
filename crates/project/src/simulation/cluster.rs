//! A model of a cluster, on which the real decision functions deploy projects.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use shoal_api_types::{
    client::DataKind,
    wire::{
        DataEntry, Map, NetworkInspect, Secret, SecretSpec, Service, ServiceSpec, Task, TaskState,
        Time, Variable,
    },
};
use shoal_compose as compose;
use shoal_compose::Sources;
use shoal_image_name::digest::Digest;
use shoal_types::{ServiceId, Timestamp, object::project::Hold};

use crate::{
    error::Result,
    model::{
        desired::Desired,
        existing::{Existing, Replaced, Snapshot},
        forecast::Forecast,
        hazard::Hazard,
        history::{History, Record},
        options::Options,
        spec::{self, mounts},
        stack::NAMESPACE,
        step::{Plan, Step},
        survey::{Survey, held_activity, hold_of, members_under},
    },
    plan::{
        decide::{Decision, Prepared, Source, decide},
        hazards::Lookup,
        provenance::Provenance,
        recipe,
        safety::Safety,
    },
    translate::{
        paths::earlier::Earlier,
        project::{Facts, translate},
        subset,
    },
};

#[derive(Clone, Default)]
pub(crate) struct Cluster {
    pub(crate) stack: Snapshot,
    pub(crate) history: History,
    pub(crate) variables: Vec<Variable>,
    /// The secrets and configs, including replaced ones. The newest comes first.
    pub(crate) files: Vec<(DataKind, Secret)>,
    /// Changes the digests of all images.
    pub(crate) build: u32,
    pub(crate) has_protected_data: bool,
    networks: Vec<NetworkInspect>,
    clock: u32,
}

pub(crate) struct Planned {
    pub(crate) desired: Desired,
    pub(crate) plan: Plan,
    pub(crate) names: Vec<String>,
    pub(crate) hazards: Vec<Hazard>,
    pub(crate) notes: Vec<String>,
    pub(crate) carried: Vec<DataEntry>,
}

impl Cluster {
    /// Plans a deployment as `shoal deploy` does, with the model in place of each request.
    pub(crate) fn plan(&self, file: &Path, name: &str, options: &Options) -> Result<Planned> {
        let mut sources = Sources::of(file);
        sources.stored.clone_from(&self.variables);
        let mut loaded = compose::load_project(&sources, Some(name))?;
        let mut survey = self.survey(name);
        let mut facts = self.facts(std::mem::take(&mut survey.existing));
        let translation = translate(&mut loaded, &facts, options)?;
        loaded.report.check()?;

        let (mut desired, existing) = (translation.desired, &mut facts.existing);
        subset::restrict(&mut desired, existing, &translation.selected);
        translation.uploads.assume_stored(&mut desired);
        existing.replaced = self.replaced(&desired, existing);
        for spec in desired.services.iter_mut().map(|new| &mut new.spec) {
            let image = &mut spec.container_mut().image;
            if self.build > 0 && !image.contains('@') {
                *image = format!(
                    "{image}@{}",
                    Digest::of(format!("{image} {}", self.build).as_bytes())
                );
            }
            spec.task_template.force_update = existing
                .service(&spec.name)
                .map_or(0, |old| old.spec.task_template.force_update);
        }

        let sources = desired
            .specs()
            .flat_map(mounts)
            .map(|mount| mount.source.clone());
        let empty: Vec<_> = sources
            .filter(|source| !self.history.storage.has_files(source))
            .collect();
        let recipe = recipe::of(
            &desired,
            None,
            loaded.project.restore_points,
            self.history.recipe.as_ref(),
            !options.services.is_empty(),
        );
        let by_service = translation.notes.by_service.clone();
        let mut prepared = Prepared {
            survey: Survey {
                existing: facts.existing,
                ..survey
            },
            desired,
            source: Source {
                stored: self.variables.clone(),
                recipe,
                ..Source::default()
            },
            forecast: Forecast {
                empty_volumes: empty,
                ..Forecast::default()
            },
            notes: translation.notes,
            has_protected_data: self.has_protected_data,
            provenance: Some(Provenance::default()),
            ..Prepared::default()
        };

        let decided = loop {
            match decide(&prepared, options, &Safety::default())? {
                Decision::Ready(decided) => break decided,
                Decision::LookUp(Lookup::DeclaredVolumes(_)) => {
                    prepared.findings.declared = Some(BTreeMap::new());
                }
                Decision::LookUp(Lookup::RecentVolumes) => {
                    prepared.findings.recent = Some(self.history.storage.clone());
                }
                Decision::LookUp(Lookup::Images(_)) => {
                    prepared.findings.images = Some(BTreeMap::new());
                }
                Decision::LookUp(Lookup::Usage) => prepared.findings.usage = Some(Vec::new()),
                Decision::Carry(aliases) => {
                    let carried = [options.carried.clone(), aliases].concat();
                    return self.plan(
                        file,
                        name,
                        &Options {
                            carried,
                            ..options.clone()
                        },
                    );
                }
                Decision::Compare(_) | Decision::Unpinned(_) => {
                    unreachable!("the model has no Git, and no automatic updates")
                }
            }
        };

        let report = loaded.report;
        let notes = [
            report.warnings(),
            report.notices,
            report.standing_notes,
            report.plan_notes,
        ];
        let notes = notes
            .into_iter()
            .chain(by_service.into_values())
            .flatten()
            .collect();
        Ok(Planned {
            hazards: decided.hazards,
            desired: decided.desired,
            plan: decided.plan,
            names: decided.names,
            carried: options.carried.clone(),
            notes,
        })
    }

    pub(crate) fn survey(&self, name: &str) -> Survey {
        let is_own = |labels: &Map| labels.get(NAMESPACE).is_none_or(|own| own == name);
        let files = |kind| {
            self.files
                .iter()
                .filter(|file| file.0 == kind && is_own(&file.1.spec.labels))
                .map(|file| file.1.clone())
                .collect()
        };
        let all = &self.stack.services;
        let survey = Survey {
            name: name.to_owned(),
            existing: Existing {
                networks: self.networks.clone(),
                secrets: files(DataKind::Secret),
                configs: files(DataKind::Config),
                services: all
                    .iter()
                    .filter(|own| is_own(&own.spec.labels))
                    .cloned()
                    .collect(),
                ..Existing::default()
            },
            tasks: self.stack.tasks.clone(),
            history: History {
                activity: held_activity(name, all),
                has_holds: true,
                ..self.history.clone()
            },
            variables: Some(self.variables.clone()),
            all_services: all.clone(),
        };
        survey.normalized()
    }

    fn facts(&self, existing: Existing) -> Facts {
        let (services, storage) = (existing.services.clone(), &self.history.storage);
        Facts {
            existing,
            paths: Some(Earlier {
                is_checkout: false,
                is_fork: false,
                services: services
                    .iter()
                    .map(|service| service.spec.clone())
                    .collect(),
                volumes: Some(
                    storage
                        .volumes
                        .iter()
                        .flat_map(BTreeMap::keys)
                        .cloned()
                        .collect(),
                ),
                ..Earlier::default()
            }),
            storage: storage.clone(),
            equal_variables: Some(BTreeSet::new()),
            ..Facts::default()
        }
    }

    fn replaced(&self, desired: &Desired, existing: &Existing) -> Replaced {
        let changed = |kind| {
            desired.data(kind).iter().filter(move |new| {
                existing
                    .data(kind, &new.name)
                    .is_some_and(|old| old.spec.data != new.data)
            })
        };
        let name = |spec: &SecretSpec| spec.name.clone();
        let had = |record: &Record, new: &SecretSpec| {
            let mut used = record
                .services
                .iter()
                .flat_map(|spec| spec::files(spec, DataKind::Secret));
            used.any(|file| {
                self.files
                    .iter()
                    .any(|(_, old)| old.id == file.id() && old.spec == *new)
            })
        };
        let is_known = |new: &&SecretSpec| {
            self.history
                .records
                .iter()
                .rev()
                .position(|record| had(record, new))
                > Some(0)
        };

        Replaced {
            secrets: changed(DataKind::Secret).map(name).collect(),
            configs: changed(DataKind::Config).map(name).collect(),
            reverted: changed(DataKind::Secret)
                .filter(is_known)
                .map(name)
                .collect(),
            is_unsupported: false,
        }
    }

    /// Performs `step`, and returns the service that it has created or updated.
    pub(crate) fn perform(&mut self, step: &Step) -> Option<Service> {
        match step {
            Step::Remove(old) => self.stack.services.retain(|service| service.id != old.id),
            Step::CreateNetwork(new) => self.networks.push(NetworkInspect {
                id: new.name.clone(),
                name: new.name.clone(),
                labels: Some(new.labels.clone()),
                ..NetworkInspect::default()
            }),
            Step::Store(kind, spec, _) | Step::CopyData(kind, spec, _) => {
                drop(self.store(*kind, spec));
            }
            Step::Submit(new) | Step::Edit(new, _) | Step::Hold(new, _) | Step::Release(new) => {
                let spec = new.bind(|kind, name| Some(self.file(kind, name)?.id.clone()));
                let service = self.write(spec);
                match step {
                    Step::Hold(_, hold) => self.set_held(&service, Some(hold)),
                    Step::Edit(..) => {}
                    _ => self.set_held(&service, None),
                }
                return self.stack.service(&service.spec.name).cloned();
            }
            Step::Revert {
                service,
                has_started: false,
                ..
            } => return Some(self.write(service.previous_spec.clone()?)),
            _ => {}
        }
        None
    }

    /// Holds or releases `service`, and then settles the hold with the cluster's function.
    fn set_held(&mut self, service: &Service, hold: Option<&Hold>) {
        let Some(stack) = service.spec.labels.get(NAMESPACE) else {
            return;
        };
        let Some(current) = hold
            .or_else(|| hold_of(stack, &self.stack.services))
            .cloned()
        else {
            return;
        };
        for own in self
            .stack
            .services
            .iter_mut()
            .filter(|own| own.id == service.id)
        {
            own.held = hold.map(Hold::effect);
        }

        let given = hold.iter().flat_map(|own| own.projects(stack));
        for name in given {
            self.set_hold(name, hold);
        }
        let services = self.stack.services.clone();
        for (name, next) in current.settle(stack, &|name| members_under(&current, name, &services))
        {
            self.set_hold(name, next.as_ref());
        }
    }

    fn set_hold(&mut self, stack: &str, hold: Option<&Hold>) {
        for service in &mut self.stack.services {
            if service
                .spec
                .labels
                .get(NAMESPACE)
                .is_some_and(|own| own == stack)
            {
                service.hold = hold.cloned();
            }
        }
    }

    fn file(&self, kind: DataKind, name: &str) -> Option<&Secret> {
        self.files
            .iter()
            .find(|file| file.0 == kind && file.1.spec.name == name)
            .map(|file| &file.1)
    }

    /// Returns the ID of the content.
    pub(crate) fn store(&mut self, kind: DataKind, spec: &SecretSpec) -> String {
        if let Some(old) = self
            .file(kind, &spec.name)
            .filter(|old| old.spec.data == spec.data)
        {
            return old.id.clone();
        }
        let id = self.new_id();
        self.files.insert(
            0,
            (
                kind,
                Secret {
                    id: id.clone(),
                    spec: spec.clone(),
                    ..Secret::default()
                },
            ),
        );
        id
    }

    fn write(&mut self, spec: ServiceSpec) -> Service {
        let id = self.new_id();
        let mut service = match self
            .stack
            .services
            .iter()
            .position(|old| old.spec.name == spec.name)
        {
            Some(index) => self.stack.services.remove(index),
            None => Service {
                id: id.clone(),
                created_at: self.now(),
                ..Service::default()
            },
        };
        service.previous_spec = Some(std::mem::replace(&mut service.spec, spec));
        service.version.index = self.clock.into();

        let mut task = Task {
            id,
            service_id: service.id.clone(),
            created_at: self.now(),
            spec: service.spec.task_template.clone(),
            ..Task::default()
        };
        task.status.state = TaskState::Running;
        self.stack.tasks.retain(|old| old.service_id != service.id);
        self.stack.tasks.push(task);

        for mount in mounts(&service.spec)
            .iter()
            .filter(|mount| mount.kind == "volume" && !mount.source.is_empty())
        {
            self.fill(&mount.source);
        }
        self.stack.services.push(service.clone());
        service
    }

    pub(crate) fn fill(&mut self, volume: &str) {
        self.history
            .storage
            .volumes
            .get_or_insert_default()
            .insert(volume.to_owned(), true);
    }

    pub(crate) fn remember(&mut self, entries: &[DataEntry]) {
        self.history
            .storage
            .entries
            .splice(..0, entries.iter().cloned());
    }

    pub(crate) fn record(&mut self, names: &[String]) {
        let services = names
            .iter()
            .map(|name| {
                let mut spec = self.stack.service(name).unwrap().spec.clone();
                spec.labels.remove(shoal_types::anonymous::INHERITED_LABEL);
                spec
            })
            .collect();
        self.history.records.push(Record {
            services,
            created_at: self.now(),
            ..Record::default()
        });
        self.history.storage.volumes.get_or_insert_default();
    }

    /// Applies a plan whose services all start.
    pub(crate) fn deploy(&mut self, planned: &Planned) {
        for step in &planned.plan.steps {
            self.perform(step);
        }
        self.record(&planned.names);
    }

    fn now(&self) -> Time {
        Timestamp(self.clock.into()).into()
    }

    fn new_id(&mut self) -> String {
        use rand::{RngExt as _, SeedableRng as _};

        self.clock += 1;
        ServiceId::from_random(rand::rngs::StdRng::seed_from_u64(self.clock.into()).random())
            .to_string()
    }
}
