//! Checks and conversions of single fields, shared by all kinds of objects.

use std::{collections::BTreeMap, time::Duration};

use shoal_types::{
    object::Meta,
    spec::{check_name_in, stack_of},
};

use super::error::{Result, SpecError};
use crate::wire::{Time, Version};

/// Refuses `field` unless it is empty.
pub fn only_empty<T: Default + PartialEq>(value: &T, field: &str, why: &str) -> Result<()> {
    if *value == T::default() {
        Ok(())
    } else {
        Err(SpecError::unsupported(field, why))
    }
}

/// Converts nanoseconds, refusing negative values.
pub fn duration(nanos: i64, field: &str, message: &str) -> Result<Duration> {
    u64::try_from(nanos)
        .map(Duration::from_nanos)
        .map_err(|_| SpecError::invalid(field, message))
}

pub fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

pub fn version(meta: &Meta) -> Version {
    Version {
        index: meta.version.0,
    }
}

pub fn created(meta: &Meta) -> Time {
    Time::from(meta.created_at)
}

/// Returns the update time, which is set on every write.
pub fn updated(meta: &Meta) -> Time {
    Time::from(meta.updated_at)
}

/// Checks the name of a service or network.
pub fn dns_name(name: &str, labels: &BTreeMap<String, String>) -> Result<()> {
    check_name_in(stack_of(labels), name)
        .map_err(|error| SpecError::invalid("Name", error.to_string()))
}

/// Converts to Go's `int64`, saturating.
pub fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
