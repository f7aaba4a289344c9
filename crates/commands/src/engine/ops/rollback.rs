//! Prepares a rollback, for `shoal deploy --rollback` and for the web page.
//!
//! The page also runs in daemons, so this code uses only the API, and no file or variable.

use shoal_api_types::{
    client::{Client, DataKind},
    wire::ServiceSpec,
};

use crate::engine::{
    error::{CliError, Result},
    model::{
        existing::Snapshot,
        hazard::Hazard,
        history::{History, Record},
        journal::Origin,
        stack::Stack,
        step::Plan,
    },
    plan::{hazards::view::View, rollback, safety::Safety, summary::Summary, variables::kept},
    run::{
        groups, hazards,
        submit::Submitter,
        survey::{self, Manager},
        transaction::Transaction,
        variables,
    },
    translate::{renames, variables::checks},
};

pub(crate) struct Restore {
    pub(crate) record: Record,
    pub(crate) plan: Plan,
    pub(crate) now: Snapshot,
    pub(crate) hazards: Vec<Hazard>,
    history: History,
    names: Vec<String>,
}

impl Restore {
    /// Plans the return to the deployment `number`, or to the one before the running one.
    pub(crate) async fn plan(
        api: &Client,
        stack: &Stack<'_>,
        number: Option<u64>,
        keeps_variables: bool,
    ) -> Result<Self> {
        let (manager, now) = tokio::join!(Manager::read(api), survey::snapshot(api, stack));
        let (can_inherit, now) = (manager?.features.supports_changes, now?);
        let (history, stored) =
            tokio::try_join!(History::read(api, stack), variables::read(api, stack.0))?;
        let stored = stored.unwrap_or_default();
        let mut record = history.target(number, &now.services)?.clone();

        let mut notes = Vec::new();
        for spec in &mut record.services {
            notes.extend(replace_removed_files(api, spec).await?);
        }
        if keeps_variables {
            kept::apply(&mut record.services, &now.services, stack, &stored)?;
        }

        let (mut plan, names) = rollback::plan(&record, &history, &now, can_inherit)?;
        notes.extend(checks::rollback_notes(&plan, stack, &stored).filter(|_| !keeps_variables));
        plan.notes.extend(notes);
        let forecast = groups::check_rollback(api, &mut plan).await?;

        let mut view = View::new(&now.services, &plan, &history);
        (view.variables, view.empty_volumes, view.stranded) =
            (&stored, &forecast.empty_volumes, &forecast.stranded);
        let mut hazards = Box::pin(hazards::hazards(api, stack, view)).await?;
        // Only the names in a Compose file can stand for other volumes.
        for hazard in &mut hazards {
            hazard.carry = None;
        }

        Ok(Self {
            record,
            plan,
            now,
            hazards,
            history,
            names,
        })
    }

    pub(crate) fn summary(&self, is_verbose: bool) -> Summary<'_> {
        Summary {
            plan: &self.plan,
            hazards: &self.hazards,
            storage: &self.history.storage,
            networks: &[],
            is_verbose,
        }
    }

    pub(crate) fn transaction<'a>(
        &'a self,
        submitter: Submitter<'a>,
        stack: &'a Stack<'a>,
        mut origin: Origin<'a>,
        safety: &Safety,
        quiet: bool,
    ) -> Transaction<'a> {
        origin.data = safety.entries(&self.hazards, &self.history.storage);
        origin
            .data
            .extend(renames::handovers(&self.plan, &self.history.storage));
        Transaction {
            submitter,
            stack,
            plan: &self.plan,
            planned: &self.now.services,
            history: &self.history,
            restored: Some(&self.record),
            names: self.names.clone(),
            origin,
            quiet,
        }
    }
}

/// Points `spec` to the current content of each secret and config whose recorded content is gone,
/// and returns a plan line for it. Records of release 0.3.0 do not keep their content.
pub(crate) async fn replace_removed_files(
    api: &Client,
    spec: &mut ServiceSpec,
) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    let container = spec.container_mut();
    let lists = [&mut container.secrets, &mut container.configs];
    for (kind, files) in DataKind::ALL.into_iter().zip(lists) {
        // Records keep the values of variables, and a project may have hundreds.
        for file in files
            .iter_mut()
            .filter(|file| !file.target().starts_with(shoal_types::variable::TARGET))
        {
            match api.data_object(kind, file.id()).await {
                Err(error) if error.is_not_found() => {}
                found => {
                    found?;
                    continue;
                }
            }
            let (noun, name) = (kind.singular(), file.source().to_owned());
            let current = api.data_object(kind, &name).await.map_err(|error| {
                CliError::from(error).wrap(
                    format!("failed to find the {noun} {name} of that deployment: "),
                    "",
                )
            })?;
            notes.push(format!(
                "Keep the current content of {noun} {name}, because the old content was removed"
            ));
            match kind {
                DataKind::Secret => file.secret_id = current.id,
                DataKind::Config => file.config_id = current.id,
            }
        }
    }
    Ok(notes)
}
