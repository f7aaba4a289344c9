//! The last successful deployments of a stack. Each is a config that holds the specs of its services.

use shoal_api_types::{
    client::{Client, DataKind},
    wire::{Secret, SecretSpec, Service, ServiceSpec, Time, json},
};
use shoal_types::{
    image::KEEP_LABEL,
    object::{CONFINED_LABEL, DEPLOYMENT_LABEL},
};

use crate::{
    error::{CliError, Result},
    names::NAMESPACE,
    output::human,
    stack::{convert::Stack, objects::failed},
};

/// The number of deployments that are kept.
const KEPT: usize = 5;

#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) number: u64,
    pub(super) created_at: Time,
    /// In the order of deployment. Services that run once are not recorded, because a rollback must not run them.
    pub(super) services: Vec<ServiceSpec>,
    pub(super) config_id: String,
    /// The value of [`CONFINED_LABEL`], or empty.
    pub(super) confined: String,
}

/// Oldest first.
#[derive(Debug)]
pub(super) struct History(pub(super) Vec<Record>);

impl History {
    /// Finds the records among the configs of a stack.
    pub(super) fn of(configs: &[Secret]) -> Self {
        let record = |config: &Secret| {
            let confined = config.spec.labels.get(CONFINED_LABEL);
            Some(Record {
                number: config.spec.labels.get(DEPLOYMENT_LABEL)?.parse().ok()?,
                created_at: config.created_at,
                services: json::from_slice(&config.spec.data).ok()?,
                config_id: config.id.clone(),
                confined: confined.cloned().unwrap_or_default(),
            })
        };
        let mut records: Vec<Record> = configs.iter().filter_map(record).collect();
        records.sort_by_key(|record| record.number);
        Self(records)
    }

    /// Selects the deployment `number`. The default is the deployment before the running one. If the tasks have changed since
    /// the newest record, as after an interrupted deployment, that record is the previous one.
    pub(super) fn target(&self, number: Option<u64>, running: &[Service]) -> Result<&Record> {
        let Some((newest, older)) = self.0.split_last() else {
            return Err(CliError::message(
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
            Some(number) => self.0.iter().find(|record| record.number == number),
            None if newest.services.iter().all(is_running) => older.last(),
            None => Some(newest),
        };
        found.ok_or_else(|| {
            let mut text = match number {
                Some(number) => format!("there is no deployment {number}"),
                None => "there is no earlier deployment".to_owned(),
            };
            text.push_str(". The recorded deployments are:");
            for record in &self.0 {
                text.push_str(&format!("\n  {}  {}", record.number, record.age()));
            }
            CliError::Message(text)
        })
    }

    /// Returns whether a deployment after `record` created `service`. An older service ran beside that deployment, for example
    /// from another profile.
    pub(super) fn was_added_after(&self, record: &Record, service: &Service) -> bool {
        let name = &service.spec.name;
        !record.has(name)
            && service.created_at.to_jiff() > record.created_at.to_jiff()
            && self.0.iter().any(|other| other.has(name))
    }

    /// Records a deployment unless it equals the newest one, and removes the oldest. Returns its number.
    pub(super) async fn add(
        &self,
        api: &Client,
        stack: &Stack<'_>,
        services: &[ServiceSpec],
    ) -> Result<u64> {
        let number = match self.0.last() {
            Some(newest) if newest.services == services => return Ok(newest.number),
            newest => newest.map_or(1, |newest| newest.number.saturating_add(1)),
        };
        let images: Vec<&str> = services.iter().map(ServiceSpec::image).collect();
        let labels = [
            (NAMESPACE, stack.0.to_owned()),
            (DEPLOYMENT_LABEL, number.to_string()),
            (KEEP_LABEL, images.join(" ")),
        ];
        let spec = SecretSpec {
            name: stack.scope(&format!("deployment-{number}")),
            labels: labels.map(|(key, value)| (key.to_owned(), value)).into(),
            data: json::to_bytes(services).to_vec(),
            ..SecretSpec::default()
        };
        let created = api.create_data_object(DataKind::Config, &spec).await;
        created.map_err(failed("create", "config", &spec.name))?;
        for old in self.0.iter().rev().skip(KEPT - 1) {
            api.remove_data_object(DataKind::Config, &old.config_id)
                .await?;
        }
        Ok(number)
    }
}

impl Record {
    pub(super) fn age(&self) -> String {
        human::ago(self.created_at.to_jiff(), jiff::Timestamp::now())
    }

    fn has(&self, service: &str) -> bool {
        self.services.iter().any(|spec| spec.name == service)
    }
}
