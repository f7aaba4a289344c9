//! Puts the values of [stored variables](shoal_types::variable) into a task's environment.
//!
//! Only the blueprint from which the container is created has them. `inspect` shows placeholders.

use shoal_types::{object::Task, template::MAX_INSERTED_BYTES, variable, wire::Assignments};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum VariableError {
    #[error("the service has no secret for the stored variable {0}: run shoal deploy")]
    Missing(String),
    #[error("the stored variables expand to more than {} MiB", MAX_INSERTED_BYTES >> 20)]
    TooLong,
}

/// Replaces the placeholders in `env`.
pub(crate) fn expand(
    env: &mut [String],
    task: &Task,
    set: &Assignments,
) -> Result<(), VariableError> {
    // In other services, the same text has no meaning.
    let mut secrets = task.spec.container.secrets.iter();
    if !secrets.any(|used| used.target.starts_with(variable::TARGET))
        && !task.service_labels.contains_key(variable::USES_LABEL)
    {
        return Ok(());
    }

    let mut inserted = 0;
    for entry in env
        .iter_mut()
        .filter(|entry| entry.contains(variable::PLACEHOLDER))
    {
        let expanded = variable::expand(entry, &mut |name| {
            let target = variable::target(name);
            let used = task
                .spec
                .container
                .secrets
                .iter()
                .find(|used| used.target == target)?;
            let secret = set.secrets.iter().find(|secret| secret.id == used.id)?;
            inserted += secret.body.data.len();
            variable::value(&secret.body).filter(|_| inserted <= MAX_INSERTED_BYTES)
        });

        if inserted > MAX_INSERTED_BYTES {
            return Err(VariableError::TooLong);
        }
        *entry = expanded.map_err(VariableError::Missing)?;
    }
    Ok(())
}
