//! The handlers of the API, and the [`table`] that maps requests to them.

mod build;
mod containers;
mod dry_run;
mod images;
mod named;
mod networks;
mod nodes;
mod secrets;
mod services;
mod swarm;
mod swarm_input;
mod system;
pub(super) mod table;
mod tasks;
mod volumes;

use std::collections::BTreeMap;

use shoal_types::Timestamp;

pub(super) use self::images::repository;
use crate::wire;

/// Encodes a set as Go does: a map with empty objects as values.
fn set(list: &[String]) -> BTreeMap<String, wire::Empty> {
    let empty = |item: &String| (item.clone(), wire::Empty::default());
    list.iter().map(empty).collect()
}

pub(super) fn now() -> Timestamp {
    Timestamp(i64::try_from(jiff::Timestamp::now().as_nanosecond()).unwrap_or(i64::MAX))
}
