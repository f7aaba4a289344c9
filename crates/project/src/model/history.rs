//! The last successful deployments of a stack.

use shoal_api_types::wire::{DeploymentCommit, Lease, Service, ServiceSpec, Time};
use shoal_types::{
    fork::Fork,
    object::{Deployer, project::Activity},
    selection::SourceRecord,
};

use super::{places::Storage, spec};
use crate::{
    error::{Error, Result},
    text::human,
};

#[derive(Debug, Clone, Default)]
pub struct Record {
    pub id: String,
    pub number: u64,
    pub created_at: Time,
    pub deployer: Deployer,
    /// In the order of deployment. Services that run once are not recorded, because a rollback must
    /// not run them.
    pub services: Vec<ServiceSpec>,
}

#[derive(Debug, Clone, Default)]
pub struct History {
    /// The cluster can hold and release the services of this project.
    pub has_holds: bool,
    pub activity: Activity,
    pub storage: Storage,
    /// What the services no longer did at the last check.
    pub losses: Vec<shoal_api_types::wire::LostFact>,
    pub recipe: Option<shoal_api_types::wire::Recipe>,
    /// The commit of the last successful deployment.
    pub commit: Option<DeploymentCommit>,
    /// Oldest first.
    pub records: Vec<Record>,
    /// The lease of a deployment that has changed the stack, and has not finished.
    pub unfinished: Option<Lease>,
    /// The newest record is the return to a restore point.
    pub follows_restore: bool,
    /// The volumes that have returned to data from before the last migrations.
    pub unmigrated: Vec<String>,
    pub follows_git: bool,
    /// The project follows Git or its images.
    pub has_updates: bool,
    /// The most replicas of one service that the nodes can run.
    pub max_replicas: Option<u64>,
    /// The rules for the stack's objects, if it is a fork.
    pub fork: Option<Fork>,
}

impl History {
    /// Fails until the leader has converted the holds that an earlier release has stored.
    pub fn check_holds(&self) -> Result {
        if self.has_holds {
            return Ok(());
        }
        Err(Error::message(
            "the leader is still converting this project from an earlier release: try again, or read its log",
        ))
    }

    /// Returns the warning that follows a restore which has taken back the migrations of `name`.
    pub(crate) fn lost_migrations(&self, name: &str) -> Option<String> {
        (!self.unmigrated.is_empty()).then(|| {
            format!(
                "WARNING: the data is older than the last migrations of {name}, so its services may fail. Run them again with \
                 shoal deploy -p {name}, or return to the release of that data with shoal deploy -p {name} --rollback"
            )
        })
    }

    /// Describes the files of the live deployment, if its client has recorded them.
    pub fn sources(&self) -> Option<SourceRecord> {
        SourceRecord::parse(&self.recipe.as_ref()?.sources)
    }

    /// Returns the place of `service` in the order of the last deployment. Others come last.
    pub fn position(&self, service: &str) -> usize {
        let mut recorded = self
            .records
            .last()
            .into_iter()
            .flat_map(|record| &record.services);
        recorded
            .position(|spec| spec.name == service)
            .unwrap_or(usize::MAX)
    }

    /// Selects the deployment `number`. The default is the deployment before the running one. If the tasks have changed since
    /// the newest record, as after an interrupted deployment, that record is the previous one.
    pub fn target(&self, number: Option<u64>, running: &[Service]) -> Result<&Record> {
        let Some((newest, older)) = self.records.split_last() else {
            return Err(Error::message(
                "shoal deploy has recorded no deployment of this stack; check the project name with: shoal stack ls",
            ));
        };
        let is_running = |spec: &ServiceSpec| {
            let mut services = running.iter().map(|service| &service.spec);
            services.any(|other| {
                other.name == spec.name
                    && other.task_template.container_spec == spec.task_template.container_spec
            })
        };
        let found = match number {
            Some(number) => self.records.iter().find(|record| record.number == number),
            None if self.unfinished.is_none() && newest.services.iter().all(is_running) => {
                older.last().filter(|_| !self.follows_restore)
            }
            None => Some(newest),
        };
        found.ok_or_else(|| {
            let mut text = match number {
                Some(number) => format!("there is no deployment {number}"),
                None if self.follows_restore => "the project was restored, so its previous deployment is the one \
                    that the restore replaced. Give --rollback a number, or run shoal project restore --undo".to_owned(),
None => "there is no earlier deployment".to_owned(),
            };
            text.push_str(". The recorded deployments are:");
            for record in &self.records {
                text.push_str(&format!("\n  {}  {}", record.number, record.origin()));
            }
            Error::Message(text)
        })
    }

    /// Returns whether a deployment after `record` created `service`. An older service ran beside that deployment, for example
    /// from another profile.
    pub(crate) fn was_added_after(&self, record: &Record, service: &Service) -> bool {
        let name = &service.spec.name;
        // A migration that is still running must not be stopped halfway.
        let is_unrecorded = !spec::runs_once(&service.spec)
            && self
                .unfinished
                .iter()
                .any(|lease| lease.created.contains(&service.id));
        !record.has(name)
            && service.created_at.to_jiff() > record.created_at.to_jiff()
            && (is_unrecorded || self.records.iter().any(|other| other.has(name)))
    }
}

impl Record {
    /// Describes when it was deployed, and by whom if that is known.
    pub fn origin(&self) -> String {
        let age = human::ago(self.created_at.to_jiff(), jiff::Timestamp::now()).to_lowercase();
        if self.deployer == Deployer::default() {
            age
        } else {
            format!("{age} by {}", self.deployer)
        }
    }

    fn has(&self, service: &str) -> bool {
        self.services.iter().any(|spec| spec.name == service)
    }
}
