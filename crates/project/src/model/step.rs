//! The steps that change a stack, and the loop that executes them.
//!
//! `stack deploy`, `shoal deploy`, a rollback and an undo each compute a [`Plan`] without IO. The
//! same value is printed and executed. No progress is stored: the plan of a second run is computed
//! from the cluster's objects, and so contains what an interrupted run has left.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::DataKind,
    wire::{Mount, NetworkCreate, NetworkInspect, SecretSpec, Service, ServiceSpec},
};
use shoal_types::{
    object::project::Hold,
    unattended::{CHECKOUT_LABEL, SOURCES_LABEL},
    variable::USES_LABEL,
};

use super::{changes, file_keys::Spelling, pre_start, spec, variables};

#[derive(Debug, Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Lines about what the steps leave as it is, or put at risk.
    pub notes: Vec<String>,
    /// Lines about the data that starts empty, moves or changes hands.
    pub data: Vec<String>,
}

#[derive(Debug)]
pub enum Step {
    Remove(Box<Service>),
    /// Waits until the tasks of a removed service have ended.
    AwaitStop(Box<Service>),
    CreateNetwork(Box<NetworkCreate>),
    /// Creates or updates a secret or config.
    Store(DataKind, Box<SecretSpec>, Content),
    Variables(Box<variables::Update>),
    /// Takes a restore point of the whole project.
    Point {
        /// It also covers unprotected volumes.
        copies_all: bool,
    },
    /// Takes a snapshot of this volume before a migration.
    Snapshot(String),
    /// Runs the `pre_start` steps of a service as jobs.
    PreStart(Box<Submission>),
    /// Creates or updates a service.
    Submit(Box<Submission>),
    /// Removes the jobs of the `pre_start` steps that have succeeded.
    RemoveJobs {
        service: String,
        jobs: Vec<String>,
    },
    /// Returns a service to its previous spec, unless the cluster has started to do so.
    Revert {
        service: Box<Service>,
        has_started: bool,
        is_awaited: bool,
    },
    /// Starts to watch a service that keeps its spec.
    Keep(Box<Service>),
    Await(String, Until),
    /// Changes a service without a deployment, as the line describes. Its image stays.
    Edit(Box<Submission>, String),
    /// Holds a service, and then gives it this spec. A new service is created with the hold.
    Hold(Box<Submission>, Hold),
    /// Gives a held service this spec, and then releases it.
    Release(Box<Submission>),
    /// Waits for the tasks of this service that were told to stop, unless their node is down.
    AwaitSurplus {
        id: String,
        keeps_tasks: bool,
    },
    /// Waits until all tasks of the stack have ended.
    AwaitNoTasks,
    /// Gives these services some time to run a task, before one that depends on them starts.
    AwaitDependencies(Vec<String>),
    /// Waits until the services with these IDs, which have started together, all keep running.
    AwaitRunning(Vec<String>),
    /// Copies a volume without writers unless the copy exists, and compares the two.
    CopyVolume {
        from: String,
        to: String,
    },
    /// Creates a secret or config with the content of the one that has this ID.
    CopyData(DataKind, Box<SecretSpec>, String),
    /// Copies the stored variables of this stack.
    CopyVariables(String),
    /// Skips the remaining steps of `service` if `dependency` has failed.
    Require {
        service: String,
        dependency: String,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Content {
    New,
    Replaced,
    /// Only the labels may change. The plan's specs refer to this ID.
    Same(String),
}

/// The end of a wait. Each variant includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Until {
    /// A container has started.
    Started,
    /// A container has started, and has had some seconds to become ready.
    WarmedUp,
    /// All tasks run, and have passed their health checks.
    Healthy,
    /// They have also kept running for the time in `update_config.monitor`.
    Ready,
    Completed,
}

impl Until {
    /// Returns the first point at which other services can use this one. Without a probe, the time
    /// of its monitor stands in for one.
    pub(crate) fn usable(service: &ServiceSpec) -> Self {
        if spec::is_probed(service) {
            Self::Healthy
        } else {
            Self::Ready
        }
    }
}

#[derive(Debug, Clone)]
pub struct Submission {
    /// The service to update, or `None` to create one.
    pub old: Option<Service>,
    /// Secrets and configs that earlier steps create have no ID yet; see [`Self::bind`].
    pub spec: ServiceSpec,
    pub pre_start: Vec<pre_start::Step>,
    pub operation: Operation,
    pub reason: Reason,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The service is new or differs. The lines describe how.
    Changed(changes::Description),
    /// The service runs with every deployment.
    Rerun,
    /// `stack deploy` also updates unchanged services, as Docker does.
    Unchanged,
}

impl Reason {
    pub fn between(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Self {
        Self::Changed(changes::Description::of(
            old,
            new,
            &[],
            &Spelling::default(),
        ))
    }
}

impl Submission {
    /// Returns the creation or update of a service without `pre_start` steps.
    pub fn new(old: Option<&Service>, spec: ServiceSpec) -> Self {
        Self {
            reason: Reason::between(old.map(|old| &old.spec), &spec),
            old: old.cloned(),
            spec,
            pre_start: Vec::new(),
            operation: Operation::Rollout,
        }
    }

    /// Returns whether the update only runs the service again, or records where its values came from.
    pub(crate) fn is_repetition(&self, networks: &[NetworkInspect]) -> bool {
        self.old.as_ref().is_some_and(|old| {
            let (mut old, mut new) = (old.spec.clone(), self.spec.clone());
            for spec in [&mut old, &mut new] {
                spec.task_template.force_update = 0;
                spec.labels.retain(|key, _| {
                    ![USES_LABEL, SOURCES_LABEL, CHECKOUT_LABEL].contains(&key.as_str())
                });
            }
            super::changes::is_same(&old, &new, networks)
        })
    }

    /// Returns the secrets and configs that have no ID yet.
    pub(crate) fn unbound(&self) -> impl Iterator<Item = (DataKind, &str)> {
        DataKind::ALL.into_iter().flat_map(|kind| {
            let files = spec::files(&self.spec, kind).iter();
            files
                .filter(|file| file.id().is_empty())
                .map(move |file| (kind, file.source()))
        })
    }

    /// Returns the spec with the missing IDs that `id_of` knows, and with the revision of its
    /// `pre_start` steps, which depends on them.
    pub fn bind(&self, id_of: impl Fn(DataKind, &str) -> Option<String>) -> ServiceSpec {
        let mut spec = self.spec.clone();
        let container = spec.container_mut();
        for file in container
            .secrets
            .iter_mut()
            .filter(|file| file.id().is_empty())
        {
            file.secret_id = id_of(DataKind::Secret, file.source()).unwrap_or_default();
        }
        for file in container
            .configs
            .iter_mut()
            .filter(|file| file.id().is_empty())
        {
            file.config_id = id_of(DataKind::Config, file.source()).unwrap_or_default();
        }

        if !self.pre_start.is_empty() {
            let revision = pre_start::revision(&self.pre_start, &spec);
            spec.labels.insert(pre_start::LABEL.to_owned(), revision);
        }
        spec
    }

    pub fn lines(&self, is_verbose: bool) -> Vec<String> {
        let name = &self.spec.name;
        match &self.reason {
            Reason::Changed(changes) => {
                let verb = if self.old.is_some() {
                    "Update"
                } else {
                    "Create"
                };
                let changes = if is_verbose {
                    &changes.all
                } else {
                    &changes.brief
                };
                let changes = changes.iter().map(|change| format!("  {change}"));
                [format!("{verb} service {name}")]
                    .into_iter()
                    .chain(changes)
                    .collect()
            }
            Reason::Rerun if self.spec.mode.is_job() => vec![format!("Run job {name} again")],
            Reason::Rerun => vec![format!("Run {name} again")],
            Reason::Unchanged => Vec::new(),
        }
    }
}

impl Step {
    pub fn hold(old: Option<&Service>, spec: ServiceSpec, hold: Hold) -> Self {
        Self::Hold(Box::new(Submission::new(old, spec)), hold)
    }

    pub fn release(old: &Service, spec: ServiceSpec) -> Self {
        Self::Release(Box::new(Submission::new(Some(old), spec)))
    }

    /// Returns the creation or update of a service that the step performs.
    pub fn write(&self) -> Option<&Submission> {
        match self {
            Self::Submit(new) | Self::Edit(new, _) | Self::Hold(new, _) | Self::Release(new) => {
                Some(new)
            }
            _ => None,
        }
    }

    /// Returns whether the step mostly waits, for tasks or for a copy of data.
    pub(crate) fn takes_time(&self) -> bool {
        matches!(
            self,
            Self::Await(..)
                | Self::AwaitStop(_)
                | Self::AwaitSurplus { .. }
                | Self::AwaitNoTasks
                | Self::AwaitDependencies(_)
                | Self::AwaitRunning(_)
                | Self::PreStart(_)
                | Self::Point { .. }
                | Self::Snapshot(_)
                | Self::CopyVolume { .. }
        )
    }

    /// Returns the name of the service that the step is about.
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::Remove(service)
            | Self::AwaitStop(service)
            | Self::Keep(service)
            | Self::Revert { service, .. } => Some(&service.spec.name),
            Self::PreStart(submission)
            | Self::Submit(submission)
            | Self::Edit(submission, _)
            | Self::Hold(submission, _)
            | Self::Release(submission) => Some(&submission.spec.name),
            Self::RemoveJobs { service, .. }
            | Self::Await(service, _)
            | Self::Require { service, .. } => Some(service),
            Self::CreateNetwork(_)
            | Self::Store(..)
            | Self::Snapshot(_)
            | Self::Point { .. }
            | Self::AwaitSurplus { .. }
            | Self::AwaitDependencies(_)
            | Self::AwaitRunning(_)
            | Self::AwaitNoTasks
            | Self::CopyVolume { .. }
            | Self::CopyData(..)
            | Self::CopyVariables(_)
            | Self::Variables(_) => None,
        }
    }

    pub fn lines(&self) -> Vec<String> {
        vec![match self {
            Self::Remove(service) => format!("Remove service {}", service.spec.name),
            Self::CreateNetwork(network) => format!("Create network {}", network.name),
            Self::Store(kind, spec, Content::New) => {
                format!("Create {} {}", kind.singular(), spec.name)
            }
            Self::Store(kind, spec, Content::Replaced) => {
                format!("Replace {} {}", kind.singular(), spec.name)
            }
            Self::Point { copies_all: true } => "Take a restore point of all volumes".to_owned(),
            Self::Point { .. } => "Take a restore point of the protected volumes".to_owned(),
            Self::Snapshot(volume) => format!("Take a snapshot of volume {volume}"),
            Self::PreStart(submission) => format!("Run pre_start of {}", submission.spec.name),
            Self::Revert { service, .. } => format!("Roll back service {}", service.spec.name),
            Self::Variables(update) => return update.lines(),
            Self::Submit(submission) => return submission.lines(true),
            Self::Edit(new, _) => format!("Update service {}", new.spec.name),
            Self::Hold(new, _) => format!("Stop service {}", new.spec.name),
            Self::Release(new) => format!("Start service {}", new.spec.name),
            Self::CopyVolume { from, to } => format!("Copy volume {from} to {to}"),
            Self::CopyData(..)
            | Self::CopyVariables(_)
            | Self::AwaitSurplus { .. }
            | Self::AwaitDependencies(_)
            | Self::AwaitRunning(_)
            | Self::AwaitNoTasks
            | Self::Store(.., Content::Same(_))
            | Self::AwaitStop(_)
            | Self::RemoveJobs { .. }
            | Self::Keep(_)
            | Self::Await(..)
            | Self::Require { .. } => return Vec::new(),
        }]
    }
}

impl From<Vec<Step>> for Plan {
    fn from(steps: Vec<Step>) -> Self {
        Self {
            steps,
            ..Self::default()
        }
    }
}

impl Plan {
    /// Adds the removal of `services`. With `waits`, later steps start only when none of their
    /// tasks can write. A renamed database would otherwise open files that are still in use.
    pub fn remove(&mut self, mut services: Vec<&Service>, waits: bool) {
        services.sort_by_key(|service| &service.spec.name);
        let boxed = || services.iter().map(|&service| Box::new(service.clone()));
        self.steps.extend(boxed().map(Step::Remove));

        let is_writable = |mount: &Mount| spec::holds_data(mount) && !mount.read_only;
        let writers = boxed().filter(|s| waits && spec::mounts(&s.spec).iter().any(is_writable));
        self.steps.extend(writers.map(Step::AwaitStop));
    }

    /// Waits for the tasks of each removed service among `services`, even if it names no volume.
    pub(crate) fn await_stop(&mut self, services: impl Fn(&Service) -> bool) {
        let is_awaited = |id: &str| {
            self.steps
                .iter()
                .any(|step| matches!(step, Step::AwaitStop(old) if old.id == id))
        };
        let waits: Vec<_> = self
            .steps
            .iter()
            .filter_map(|step| match step {
                Step::Remove(old) if services(old) && !is_awaited(&old.id) => {
                    Some(Step::AwaitStop(old.clone()))
                }
                _ => None,
            })
            .collect();
        self.steps.extend(waits);
    }

    /// Follows [`Self::remove`] for the services that are `renamed`.
    pub fn hand_over(&mut self, renamed: &BTreeMap<String, String>) {
        self.await_stop(|old| renamed.contains_key(&old.spec.name));
        self.data.extend(renamed.iter().map(|(old, new)| {
            format!("{new} takes over from {old}, after that service has stopped")
        }));
    }

    /// Describes the changes in the order of their execution, followed by the notes.
    pub fn lines(&self) -> Vec<String> {
        let steps = self.steps.iter().flat_map(Step::lines);
        steps.chain(self.notes.iter().cloned()).collect()
    }
}

/// The operation that the user requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Rollout,
    /// A completed rollback counts as success.
    Rollback,
    /// Running tasks are not enough: all must exit with status 0.
    Completion,
    /// The run of a scheduled job with this number.
    Run(u64),
}
