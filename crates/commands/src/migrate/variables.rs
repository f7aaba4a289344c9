//! Stores a project's variables, and removes those that a migration has stored. They are known by
//! their IDs, which change with the value, so a value that the user has set is never removed.

use shoal_api_types::wire::{Service, Variable, VariableChange, VariableUpdate};
use shoal_types::object::project::Hold;

use super::plan::Project;
use crate::{
    error::{CliError, Result},
    session::Session,
};

/// Returns the IDs in the hold of `services`. The journal has no entry yet.
pub(super) fn recorded(services: &[Service]) -> Vec<&str> {
    let lists = services.iter().filter_map(|service| match &service.hold {
        Some(Hold::Migrating(own)) => Some(&own.variables),
        _ => None,
    });
    lists.flatten().map(String::as_str).collect()
}

fn removals(stored: Vec<Variable>, ids: &[&str]) -> Vec<VariableChange> {
    let own = stored
        .into_iter()
        .filter(|old| ids.contains(&old.id.as_str()));
    own.map(|old| VariableChange {
        spec: old.spec,
        ..VariableChange::default()
    })
    .collect()
}

pub(super) async fn remove(session: &Session, stack: &str, ids: &[&str]) -> Result {
    if ids.is_empty() {
        return Ok(());
    }

    let changes = removals(session.api.variables(stack).await?, ids);
    if !changes.is_empty() {
        session
            .api
            .update_variables(stack, &VariableUpdate { changes })
            .await?;
    }
    Ok(())
}

/// Replaces the variables of the attempt that has left the `held` services. Returns the new IDs.
pub(super) async fn store(
    session: &Session,
    project: &Project,
    held: &[Service],
) -> Result<Vec<String>> {
    let (api, stack) = (&session.api, &project.entry.project);
    remove(session, stack, &recorded(held)).await?;
    if project.variables.is_empty() {
        return Ok(Vec::new());
    }

    let update = VariableUpdate {
        changes: project.variables.clone(),
    };
    let before = api.variables(stack).await?;
    let after = api.check_variables(stack, &update).await?;
    let different = before
        .iter()
        .filter(|old| after.iter().all(|new| new.id != old.id));
    let names: Vec<_> = different.map(|old| old.spec.name.as_str()).collect();
    if !names.is_empty() {
        return Err(CliError::message(format!(
            "the cluster already has different variables for {stack}, which are never overwritten: {}. Remove them with shoal project env unset",
            names.join(", ")
        )));
    }

    api.update_variables(stack, &update).await?;
    let ids = api.variables(stack).await?.into_iter().map(|new| new.id);
    Ok(ids
        .filter(|id| before.iter().all(|old| old.id != *id))
        .collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    #[test]
    fn only_the_values_of_the_migration_are_removed() {
        let held: Vec<Service> =
            typed(json!([{"Hold": {"cause": "migrating", "variables": ["a", "b"]}}]));
        let stored = json!([{"ID": "b", "Spec": {"Name": "OWN"}}, {"ID": "c"}]);

        let changes = removals(typed(stored), &recorded(&held));
        assert_eq!(changes.len(), 1);
        assert!(changes[0].spec.name == "OWN" && changes[0].value.is_none());
    }
}
