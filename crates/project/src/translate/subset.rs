//! Limits a deployment to the services that the command line names.

use std::collections::BTreeSet;

use shoal_api_types::client::DataKind;
use shoal_compose::{Condition, spelling::nearest};

use crate::{
    error::{Error, Result},
    model::{desired::Desired, existing::Existing, stack::Stack},
};

/// Returns the services `keys`, their migrations, and their dependencies that do not exist yet.
/// Without keys, it returns all services.
pub(crate) fn select(
    desired: &Desired,
    existing: &Existing,
    stack: &Stack<'_>,
    keys: &[String],
) -> Result<BTreeSet<String>> {
    let all: BTreeSet<String> = desired.specs().map(|spec| spec.name.clone()).collect();
    let mut selected = BTreeSet::new();
    for key in keys {
        let name = stack.scope(&key.replace('.', "-"));
        if !all.contains(&name) {
            let known: Vec<_> = all
                .iter()
                .filter_map(|name| name.strip_prefix(&stack.scope("")))
                .collect();
            let hint = match nearest(key, known.iter().copied()) {
                _ if desired.spared.contains(&name) => {
                    "Enable its profile with --profile".to_owned()
                }
                Some(near) => format!("Did you mean {near}?"),
                None => format!("Its services are: {}", known.join(", ")),
            };
            return Err(Error::message(format!(
                "this deployment has no service {key:?}\n{hint}"
            )));
        }
        selected.insert(name);
    }

    // Dependencies come before their dependants.
    for service in desired.services.iter().rev() {
        if selected.contains(&service.spec.name) {
            let needed = service.depends_on.iter().filter(|on| {
                on.condition == Condition::Completed || existing.service(&on.service).is_none()
            });
            selected.extend(needed.map(|on| on.service.clone()));
        }
    }
    Ok(if keys.is_empty() { all } else { selected })
}

/// Removes the other services from `desired`, with the secrets and configs that only they use.
pub(crate) fn restrict(desired: &mut Desired, existing: &Existing, selected: &BTreeSet<String>) {
    if selected.len() == desired.services.len() {
        return;
    }

    desired.renamed.retain(|_, new| selected.contains(new));
    let others: Vec<_> = existing
        .services
        .iter()
        .map(|old| old.spec.name.clone())
        .filter(|name| desired.has_service(name) && !selected.contains(name))
        .collect();
    desired.spared.extend(others);
    desired
        .services
        .retain(|service| selected.contains(&service.spec.name));
    for service in &mut desired.services {
        service
            .depends_on
            .retain(|on| selected.contains(&on.service));
    }

    let (mut secrets, mut configs) = (
        std::mem::take(&mut desired.secrets),
        std::mem::take(&mut desired.configs),
    );
    secrets.retain(|secret| {
        desired
            .external_data(DataKind::Secret)
            .contains(secret.name.as_str())
    });
    configs.retain(|config| {
        desired
            .external_data(DataKind::Config)
            .contains(config.name.as_str())
    });
    (desired.secrets, desired.configs) = (secrets, configs);
}
