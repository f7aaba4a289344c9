//! The facts that hazards follow from.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{
    LostFact, MountChecks, Service, ServiceChecks, ServiceSpec, Variable, VariableChange,
};
use shoal_compose::Condition;
use shoal_types::behavior::{ImageTraits, LossKind};

use crate::{
    model::{
        desired::Desired,
        hazard::{Behind, Hazard, Kind, Stranded},
        history::{History, Record},
        places::{Place, Storage, with_volumes_of},
        pre_start,
        program::Image,
        spec::{self, routes},
        stack::NAMESPACE,
        step::{Plan, Step},
        survey::Survey,
    },
    plan::{recipe, rehearsal::starts_tasks},
    translate::renames,
};

/// The facts that hazards follow from.
#[derive(Debug, Clone, Default)]
pub struct View<'a> {
    /// All services now, and after the change. A label names their anonymous volumes.
    pub before: Vec<ServiceSpec>,
    pub after: Vec<ServiceSpec>,
    /// The services that are removed, or that stay although the files no longer have them.
    pub obsolete: BTreeSet<String>,
    /// The services whose running tasks the change ends, or whose number of tasks it changes.
    pub ended: BTreeSet<String>,
    /// The services that the project builds, or that depend on a server.
    pub applications: BTreeSet<String>,
    pub records: &'a [Record],
    pub storage: Storage,
    /// What the services are seen to do. It is empty unless a hazard depends on it.
    pub usage: Vec<ServiceChecks>,
    pub losses: &'a [LostFact],
    pub variables: &'a [Variable],
    /// The values that `project env set` stores.
    pub changes: &'a [VariableChange],
    /// The services of all stacks.
    pub all_services: &'a [Service],
    /// The names of the secrets whose new content an earlier deployment had.
    pub reverted: &'a [String],
    /// The new volumes that are known to have no files.
    pub empty_volumes: &'a [String],
    pub stranded: &'a [Stranded],
    pub behind: Option<Behind>,
    /// The change comes from Compose files, rather than from an earlier deployment.
    pub is_release: bool,
    /// Git has shown whether the release is behind.
    pub has_commits: bool,
    /// The most replicas of one service that the nodes can run.
    pub max_replicas: Option<u64>,
}

impl<'a> View<'a> {
    /// Describes `plan` with all facts of the survey.
    pub fn of(survey: &'a Survey, plan: &Plan) -> Self {
        let ended = plan.steps.iter().filter_map(|step| {
            if let Step::Remove(old) = step {
                return Some(&**old);
            }
            let new = step.write()?;
            new.old.as_ref().filter(|old| {
                matches!(step, Step::Hold(..))
                    || old.spec.mode != new.spec.mode
                    || starts_tasks(new, &survey.existing.networks)
            })
        });
        // Without the files, the last deployment shows which services are clients.
        let recorded = survey.history.recipe.iter().flat_map(|own| &own.services);
        let clients = recorded.filter(|(_, entry)| {
            let mut all = recipe::dependencies(entry).into_iter();
            all.any(|on| on.condition != Condition::Completed)
        });
        Self {
            applications: clients.map(|(name, _)| name.clone()).collect(),
            ended: ended.map(|old| old.spec.name.clone()).collect(),
            all_services: &survey.all_services,
            variables: survey.stored(),
            reverted: &survey.existing.replaced.reverted,
            ..Self::new(&survey.existing.services, plan, &survey.history)
        }
    }

    /// Returns the services of other stacks.
    pub fn foreign(&self) -> impl Iterator<Item = &ServiceSpec> {
        let all = self.all_services.iter().map(|service| &service.spec);
        // The job of a failed `pre_start` step stays, but is not in `before`.
        let is_own_step = |spec: &ServiceSpec| {
            let stack = spec.labels.get(NAMESPACE);
            pre_start::is_job(spec)
                && self
                    .after
                    .iter()
                    .any(|own| own.labels.get(NAMESPACE) == stack)
        };
        all.filter(move |spec| {
            !is_own_step(spec) && self.before.iter().all(|own| own.name != spec.name)
        })
    }

    /// Like [`Self::foreign`], without the services that are held.
    pub fn foreign_running(&self) -> impl Iterator<Item = &ServiceSpec> {
        let held = self.all_services.iter().filter(|own| own.is_held());
        let held: BTreeSet<_> = held.map(|own| &own.spec.name).collect();
        self.foreign()
            .filter(move |spec| !held.contains(&spec.name))
    }

    pub fn new(services: &[Service], plan: &Plan, history: &'a History) -> Self {
        let lasting = services
            .iter()
            .filter(|service| !pre_start::is_job(&service.spec));
        let before: Vec<_> = lasting
            .map(|old| with_volumes_of(old.spec.clone(), Some(old)))
            .collect();

        let mut after: BTreeMap<_, _> = before
            .iter()
            .map(|spec| (spec.name.clone(), spec.clone()))
            .collect();
        let mut obsolete = BTreeSet::new();
        for step in &plan.steps {
            match step {
                Step::Remove(old) => {
                    obsolete.extend(after.remove(&old.spec.name).map(|spec| spec.name));
                }
                Step::Submit(new) | Step::Edit(new, _) | Step::Release(new) => {
                    after.insert(
                        new.spec.name.clone(),
                        with_volumes_of(new.spec.clone(), new.old.as_ref()),
                    );
                }
                Step::Revert {
                    service,
                    has_started: false,
                    ..
                } => {
                    let previous = service.previous_spec.clone();
                    after.extend(
                        previous
                            .map(|spec| (spec.name.clone(), with_volumes_of(spec, Some(service)))),
                    );
                }
                _ => {}
            }
        }

        Self {
            before,
            after: after.into_values().collect(),
            obsolete,
            records: &history.records,
            losses: &history.losses,
            max_replicas: history.max_replicas,
            storage: history.storage.clone(),
            ..Self::default()
        }
    }

    /// Describes the update of one service, without any facts about the cluster.
    pub fn of_update(old: &ServiceSpec, new: &ServiceSpec) -> Self {
        Self {
            before: vec![old.clone()],
            after: vec![new.clone()],
            ..Self::default()
        }
    }

    /// Adds what only the Compose files know.
    pub(crate) fn with_project(mut self, desired: &Desired) -> Self {
        let names = self.before.iter().map(|old| old.name.clone());
        self.obsolete
            .extend(names.filter(|name| desired.is_obsolete(name)));

        let clients = desired.services.iter().filter(|new| {
            new.is_built
                || new
                    .depends_on
                    .iter()
                    .any(|on| on.condition != Condition::Completed)
        });
        self.is_release = true;
        self.applications = clients.map(|new| new.spec.name.clone()).collect();
        self
    }

    /// Returns each running service with the one that has its job afterwards.
    pub(crate) fn lineage(&self) -> Vec<(&ServiceSpec, Option<&ServiceSpec>)> {
        let obsolete: Vec<_> = self
            .before
            .iter()
            .filter(|old| self.obsolete.contains(&old.name))
            .collect();
        let created: Vec<_> = self
            .after
            .iter()
            .filter(|new| self.before.iter().all(|old| old.name != new.name))
            .collect();
        let pairs = renames::pairs(&obsolete, &created, &self.before, &self.storage);

        let heirs = self.before.iter().map(|old| {
            let renamed = pairs
                .iter()
                .find(|pair| pair.0.name == old.name)
                .map(|pair| pair.1);
            (
                old,
                renamed.or_else(|| self.after.iter().find(|new| new.name == old.name)),
            )
        });
        heirs.collect()
    }

    pub(super) fn traits(&self, spec: &ServiceSpec) -> Option<&ImageTraits> {
        self.storage.images.get(spec.image())
    }

    /// Returns how a running service uses `place`.
    pub(super) fn usage_of(&self, spec: &ServiceSpec, place: &Place) -> Option<&MountChecks> {
        let service = self.usage.iter().find(|own| own.name == spec.name)?;
        service
            .mounts
            .iter()
            .find(|mount| mount.target == place.target)
    }

    /// Returns whether the name or the configuration of the image shows a well-known database.
    pub(super) fn is_database(&self, spec: &ServiceSpec) -> bool {
        Image::of(spec).is_database()
            || self
                .traits(spec)
                .is_some_and(|own| own.database().is_some())
    }

    /// Returns whether the hazard only takes back the last deployment, which has broken something.
    pub(super) fn is_repair(&self, hazard: &Hazard) -> bool {
        let named = |specs: &[ServiceSpec]| {
            specs
                .iter()
                .find(|own| own.name == hazard.service)
                .and_then(|own| own.task_template.container_spec.clone())
        };
        let is_lost = self
            .losses
            .iter()
            .any(|own| own.kind == LossKind::Data && own.service == hazard.service);
        let mut recent = self.records.iter().rev().take(2);
        hazard.kind == Kind::Detach
            && is_lost
            && named(&self.after).is_some()
            && recent.any(|record| named(&record.services) == named(&self.after))
    }

    /// Returns whether `spec` is treated as a database: nothing shows that it is an application.
    pub(crate) fn is_store(&self, spec: &ServiceSpec) -> bool {
        const HTTP_PORTS: [u32; 6] = [80, 443, 3000, 5000, 8000, 8080];

        let mut peers = self
            .before
            .iter()
            .chain(&self.after)
            .filter(|other| other.image() == spec.image());
        self.is_database(spec)
            || !peers.any(|peer| {
                (self.applications.contains(&peer.name) && !self.storage.written(peer).is_empty())
                    || !routes(peer).is_empty()
                    || peer
                        .ports()
                        .iter()
                        .any(|port| HTTP_PORTS.contains(&port.target_port))
            })
    }

    /// Like [`Self::is_store`], without the services that may be unversioned builds of the project.
    pub(crate) fn is_versioned_store(&self, spec: &ServiceSpec) -> bool {
        self.is_database(spec) || (Image::of(spec).version().is_some() && self.is_store(spec))
    }

    /// Redis writes its first file when it stops, so the empty volume of a database counts too.
    pub fn has_data(&self, spec: &ServiceSpec, place: &Place) -> bool {
        let is_plugin = spec::mounts(spec).iter().any(|mount| {
            let mut drivers = mount
                .volume_options
                .iter()
                .flat_map(|options| &options.driver_config);
            mount.source == place.source
                && drivers.any(|driver| !matches!(driver.name.as_str(), "" | "local"))
        });
        is_plugin
            || self.storage.has_files(&place.source)
            || (place.is_writable
                && !place.is_shipped
                && self.is_database(spec)
                && self.storage.exists(&place.source))
    }
}
