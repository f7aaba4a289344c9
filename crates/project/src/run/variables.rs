//! Reads a project's stored variables.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::Client,
    wire::{Variable, VariableChange, VariableUpdate},
};
use shoal_compose::Loaded;
use shoal_types::object::Sensitive;

use crate::{error::Result, model::stack::Stack, translate::variables::checks};

pub async fn read(api: &Client, stack: &str) -> Result<Vec<Variable>> {
    read_for(api, stack, false).await
}

/// With `is_preview`, the stack inherits the variables of its pattern even if it does not expire yet.
pub(crate) async fn read_for(api: &Client, stack: &str, is_preview: bool) -> Result<Vec<Variable>> {
    let call = api.clone().with_stack(stack).variables(stack);
    Ok(call.flag("preview", is_preview).await?)
}

/// Returns the IDs of the stored variables that have no other value on this machine.
pub async fn compare(api: &Client, loaded: &Loaded, stack: &Stack<'_>) -> Result<BTreeSet<String>> {
    let mut equal = BTreeSet::new();
    if !loaded.stored().is_empty() {
        let local = loaded.stored().iter().filter_map(|variable| {
            Some(VariableChange {
                spec: variable.spec.clone(),
                value: Some(Sensitive(checks::local_value(loaded, variable)?)),
                ..VariableChange::default()
            })
        });
        let local = VariableUpdate {
            changes: local.collect(),
        };
        let compared = api.check_variables(stack.0, &local).await?;
        equal.extend(compared.into_iter().map(|variable| variable.id));
    }
    Ok(equal)
}
