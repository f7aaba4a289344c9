//! `shoal project env set --generate`: random values that replace no other value.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{Service, Variable, VariableChange, VariableSpec};
use shoal_project::model::{
    stack::Stack,
    variables::{Layout, Uses, find, uses::entry},
};

use crate::error::{CliError, Result};

/// Returns 256 random bits as hexadecimal digits, which need no quoting in a URL or a shell.
pub(super) fn value() -> String {
    let [high, low]: [u128; 2] = rand::random();
    format!("{high:032x}{low:032x}")
}

/// Removes the changes that would replace or hide a stored value, and returns their names.
pub(super) fn omit_stored(
    changes: &mut Vec<VariableChange>,
    stored: &[Variable],
) -> BTreeSet<String> {
    let omitted = changes.extract_if(.., |new| {
        find(stored, &new.spec.service, &new.spec.name).is_some()
    });
    omitted.map(|new| new.spec.name).collect()
}

/// Fails if a change would replace a value that is not stored, such as a password from `.env`.
/// `local` has the uses in the Compose files.
pub(super) fn check_unset(
    stack: &Stack<'_>,
    changes: &[VariableChange],
    stored: &[Variable],
    services: &[Service],
    local: &BTreeMap<String, Uses>,
) -> Result {
    let layout = Layout::of(stack, &[]);
    for VariableSpec {
        name,
        service: scope,
        ..
    } in changes.iter().map(|new| &new.spec)
    {
        let has_value = |uses: &Uses| uses.local.contains(name) || uses.listed.contains_key(name);
        let deployed = services.iter().map(|old| &old.spec).filter(|spec| {
            entry(spec, name).map_or_else(|| has_value(&Uses::of(spec)), |value| !value.is_empty())
        });
        // The data of a removed project still needs the passwords in its files.
        let undeployed = local
            .iter()
            .filter(|(_, uses)| services.is_empty() && has_value(uses));

        let holder = deployed
            .map(|spec| layout.short_name(spec))
            .chain(undeployed.map(|(service, _)| service.as_str()))
            .find(|service| {
                (scope.is_empty() || scope == service) && find(stored, service, name).is_none()
            });
        if let Some(service) = holder {
            return Err(CliError::message(format!(
                "{service} already gets {name} from a file or the shell, and --generate replaces no value. Nothing was changed\n\
                 Store that value, or another one, with: shoal project env set {name}"
            )));
        }
    }
    Ok(())
}
