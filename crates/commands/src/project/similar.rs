//! Finds the deployed project that a clone in another directory, such as `blog-main`, belongs to.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::client::Filters;
use shoal_project::model::{
    stack::{NAMESPACE, Stack},
    variables::{Layout, Uses},
};

use super::Project;
use crate::error::{CliError, Result};

/// Returns the stacks with a related name, and the short names of their services.
async fn stacks(project: &Project<'_>) -> BTreeMap<String, BTreeSet<String>> {
    let services = project.session.api.services(&Filters::default(), false);
    let mut stacks = BTreeMap::<_, BTreeSet<_>>::new();
    // Without the list, the command continues without a suggestion.
    for service in services.await.unwrap_or_default() {
        let stack = service.spec.labels.get(NAMESPACE);
        if let Some(stack) = stack.filter(|stack| is_copy(&project.name, stack)) {
            let name = Layout::of(&Stack(stack), &[]).short_name(&service.spec);
            stacks
                .entry(stack.clone())
                .or_default()
                .insert(name.to_owned());
        }
    }
    stacks
}

fn is_copy(name: &str, original: &str) -> bool {
    name != original && (name.starts_with(original) || name.ends_with(original))
}

/// Adds a suggestion to the error about a project that is not deployed.
pub(super) async fn explain(project: &Project<'_>, error: CliError) -> CliError {
    if error.to_string() != project.not_deployed().to_string() {
        return error;
    }
    match stacks(project).await.pop_last() {
        Some((stack, _)) => error.wrap("", format!("\nDid you mean --project-name {stack}?")),
        None => error,
    }
}

/// Fails if only its directory makes the project with the `local` services a new one.
pub(super) async fn check(project: &Project<'_>, local: &BTreeMap<String, Uses>) -> Result {
    if !project.is_named_after_directory {
        return Ok(());
    }

    let mut stacks = stacks(project).await.into_iter();
    match stacks.find(|(_, services)| services.iter().all(|name| local.contains_key(name))) {
        Some((stack, _)) => Err(CliError::message(format!(
            "project {0} is not deployed, but {stack} has its services: pass --project-name {stack}, or --project-name {0} for a new project",
            project.name
        ))),
        None => Ok(()),
    }
}
