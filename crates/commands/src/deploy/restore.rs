//! Prepares a rollback, for `shoal deploy --rollback` and for the web page.
//!
//! The page also runs in daemons, so this code uses only the API, and no file or variable.

use shoal_api_types::client::Client;

use super::{
    groups,
    history::{History, Record},
    journal::Origin,
    rollback,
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
    history: History,
    names: Vec<String>,
}

impl Restore {
    /// Plans the return to the deployment `number`, or to the one before the running one.
    pub(super) async fn plan(api: &Client, stack: &Stack<'_>, number: Option<u64>) -> Result<Self> {
        let now = transaction::snapshot(api, stack).await?;
        let (history, stored) =
            tokio::try_join!(History::read(api, stack), variables::read(api, stack.0))?;
        let mut record = history.target(number, &now.services)?.clone();

        let mut notes = Vec::new();
        for spec in &mut record.services {
            notes.extend(rollback::replace_removed_files(api, spec).await?);
        }
        let (mut plan, names) = rollback::plan(&record, &history, &now);
        notes.extend(groups::check_rollback(api, &plan).await?);
        notes.extend(variables::rollback_notes(
            &plan,
            stack,
            &stored.unwrap_or_default(),
        ));
        plan.notes.extend(notes);

        Ok(Self {
            record,
            plan,
            now,
            history,
            names,
        })
    }

    pub(super) fn transaction<'a>(
        &'a self,
        submitter: Submitter<'a>,
        stack: &'a Stack<'a>,
        origin: Origin<'a>,
        quiet: bool,
    ) -> Transaction<'a> {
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
