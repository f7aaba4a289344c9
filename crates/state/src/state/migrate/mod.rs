//! Reads the projects of earlier releases. No other part of the state knows their shapes.
//!
//! Up to release 0.6.0, a project consisted of four kinds of record, a config, and labels in the
//! specs of its services. Raft logs, snapshots and backups still have them, and a leader of that
//! release keeps writing them during an upgrade. [`State::project`] and [`State::hold_of`]
//! therefore derive their answers from them, until the project is stored.
//!
//! The first write of a project removes its records. The leader converts the specs, because that
//! needs the API's format.

mod holds;
mod records;

use std::{collections::BTreeSet, sync::Arc};

use shoal_types::{
    object::{
        AnyNamed, Service,
        project::{Hold, ProjectField},
    },
    spec::stack_of,
};

pub use self::holds::{
    HOLD_LABELS, MIGRATION_LABELS, NO_NODE_CONSTRAINTS, RENAME_LABEL, STOPPED_LABEL, effect,
    has_hold, has_labelled_hold,
};
pub(super) use self::{
    holds::{hold_of, is_labelled},
    records::{project, project_name, records, removal_in},
};
use super::State;
use crate::Change;

/// Returns the names of the projects that are not completely converted.
pub fn pending(state: &State) -> BTreeSet<&str> {
    let labelled = labelled_services(state).filter_map(|own| stack_of(&own.spec.labels));
    records::names(state).chain(labelled).collect()
}

/// Returns whether `object` is one of the records that a project replaces.
pub fn is_earlier_record(object: &AnyNamed) -> bool {
    project_name(object).is_some()
}

/// Returns the services whose current or previous spec has a hold.
pub fn labelled_services(state: &State) -> impl Iterator<Item = &Arc<Service>> {
    let ids = state.labelled.iter();
    ids.filter_map(|(id, ())| state.service(id))
}

/// Returns the change that replaces the records of the project `name`, and stores its hold.
pub fn store(state: &State, name: &str) -> Change {
    // A hold without a held service could never be released.
    let mut services = state.services_in_stack(name);
    let holds_any = services.any(|own| own.is_held() || holds::effect(own).is_some());
    let hold = state
        .hold_of(name)
        .filter(|own| *own != Hold::Stopped || holds_any);
    Change::EditProject {
        name: name.to_owned(),
        version: state.project_version(name),
        fields: vec![ProjectField::Hold(hold.map(Box::new))],
    }
}
