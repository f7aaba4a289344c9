//! The state that the phases of a rehearsal share.

use std::{cell::RefCell, time::Duration};

use shoal_api_types::wire::Task;
use shoal_compose::rehearse::Settings;
use shoal_types::fork::Fork;

use crate::{
    error::ServiceFailure,
    model::{existing::Snapshot, journal::Mask},
    run::{context::Context, rehearsal::readiness::Expectations, transaction::Transaction},
};

/// The limit for a request that a node answers.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Trial<'a> {
    pub production: &'a Transaction<'a>,
    pub settings: &'a Settings,
    pub expected: Expectations,
    pub fork: &'a Fork,
    /// The context for the fork. It reports nothing, because each phase has one line of progress.
    pub cx: &'a Context,
    pub mask: &'a Mask,
    /// What the running phase is waiting for.
    pub obstacle: RefCell<Option<ServiceFailure>>,
}

pub(crate) fn name_of(now: &Snapshot, task: &Task) -> String {
    let service = now
        .services
        .iter()
        .find(|service| service.id == task.service_id);
    service
        .map_or(&task.service_id, |service| &service.spec.name)
        .clone()
}
