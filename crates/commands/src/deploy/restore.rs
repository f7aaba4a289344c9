//! Prepares a rollback, for `shoal deploy --rollback` and for the web page.
//!
//! The page also runs in daemons, so this code uses only the API, and no file or variable.

use shoal_api_types::client::Client;

use super::{
    groups,
    hazards::{Hazard, View, lookup},
    history::{History, Record},
    journal::Origin,
    renames, rollback,
    safety::Safety,
    summary::Summary,
    survey::Manager,
    transaction::{self, Transaction},
    undo::Snapshot,
    variables,
};
use crate::{
    error::Result,
    stack::{convert::Stack, step::Plan, submit::Submitter},
};

pub(super) struct Restore {
    pub(super) record: Record,
    pub(super) plan: Plan,
    pub(super) now: Snapshot,
    pub(super) hazards: Vec<Hazard>,
    history: History,
    names: Vec<String>,
}

impl Restore {
    /// Plans the return to the deployment `number`, or to the one before the running one.
    pub(super) async fn plan(
        api: &Client,
        stack: &Stack<'_>,
        number: Option<u64>,
        keeps_variables: bool,
    ) -> Result<Self> {
        let (manager, now) = tokio::join!(Manager::read(api), transaction::snapshot(api, stack));
        let (can_inherit, now) = (manager?.features.supports_changes, now?);
        let (history, stored) =
            tokio::try_join!(History::read(api, stack), variables::read(api, stack.0))?;
        let stored = stored.unwrap_or_default();
        let mut record = history.target(number, &now.services)?.clone();

        let mut notes = Vec::new();
        for spec in &mut record.services {
            notes.extend(rollback::replace_removed_files(api, spec).await?);
        }
        if keeps_variables {
            variables::kept::apply(&mut record.services, &now.services, stack, &stored)?;
        }

        let (mut plan, names) = rollback::plan(&record, &history, &now, can_inherit)?;
        notes.extend(variables::rollback_notes(&plan, stack, &stored).filter(|_| !keeps_variables));
        plan.notes.extend(notes);
        let forecast = groups::check_rollback(api, &mut plan).await?;

        let mut view = View::new(&now.services, &plan, &history);
        (view.variables, view.empty_volumes, view.stranded) =
            (&stored, &forecast.empty_volumes, &forecast.stranded);
        let mut hazards = Box::pin(lookup::hazards(api, stack, view)).await?;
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

    pub(super) fn summary(&self, is_verbose: bool) -> Summary<'_> {
        Summary {
            plan: &self.plan,
            hazards: &self.hazards,
            storage: &self.history.storage,
            networks: &[],
            is_verbose,
        }
    }

    pub(super) fn transaction<'a>(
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
