//! Plans the removal of variables.

use shoal_api_types::wire::{Variable, VariableChange};
use shoal_compose::spelling::nearest;

use super::set::check_name;
use crate::{
    error::{Error, Result},
    model::{survey::Survey, variables::values},
};

pub fn changes(
    names: &[String],
    scopes: &[String],
    stored: &[Variable],
    current: &Survey,
) -> Result<Vec<VariableChange>> {
    let mut changes = Vec::new();
    for (index, name) in names.iter().enumerate() {
        let named: Vec<_> = stored.iter().filter(|v| v.spec.name == *name).collect();
        // After a rollback or an interruption, a service may have a value that is no longer stored.
        let mut services = current.existing.services.iter();
        let is_left = named.is_empty() && services.any(|s| values(&s.spec).contains_key(name));

        for scope in scopes.iter().cloned() {
            if let Some(inherited) = named
                .iter()
                .find(|v| v.spec.service == scope && !v.pattern.is_empty())
            {
                return Err(Error::message(format!(
                    "{name} is stored for all previews: pass --project-name '{}', or set another value for this one",
                    inherited.pattern
                )));
            }
            if is_left || named.iter().any(|variable| variable.spec.service == scope) {
                let mut change = VariableChange::default();
                (change.spec.name, change.spec.service) = (name.clone(), scope);
                changes.push(change);
                continue;
            }

            check_name(name, &format!("argument {}", index + 1))?;
            let near = nearest(
                name,
                stored.iter().map(|variable| variable.spec.name.as_str()),
            );
            let hint = match (
                named.first().map(|variable| variable.spec.service.as_str()),
                near,
            ) {
                (Some(""), _) => "It is set for the whole project: omit --service".to_owned(),
                (Some(service), _) => {
                    format!("It is set for one service: pass --service {service}")
                }
                (None, Some(near)) => format!("Did you mean {near}?"),
                (None, None) => "List the variables with: shoal project env ls".to_owned(),
            };
            let owner = if scope.is_empty() {
                &current.name
            } else {
                &scope
            };
            return Err(Error::message(format!(
                "{owner} has no stored variable {name}\n{hint}"
            )));
        }
    }
    Ok(changes)
}
