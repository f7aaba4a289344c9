//! Finds the secrets that would be empty, or return to a value of an earlier deployment.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{client::DataKind, wire::ServiceSpec};
use shoal_compose::variables::{Uses, find, text, uses::environment};
use shoal_types::variable::{PLACEHOLDER, TARGET};

use super::view::View;
use crate::model::{
    credentials::{is_secret_name, secret_in},
    existing::Existing,
    hazard::{Hazard, Kind},
    history::Record,
    spec,
    survey::Survey,
};

pub(crate) fn reverted(view: &View<'_>, old: &ServiceSpec, new: &ServiceSpec) -> Vec<Hazard> {
    let (current, mut changed) = (values(old), values(new));
    changed.retain(|name, value| {
        let is_plain = view
            .variables
            .iter()
            .any(|variable| variable.spec.name == *name && variable.spec.is_plain);
        !is_plain && !value.is_empty() && current.get(name).is_some_and(|now| now != value)
    });

    // A value that has just broken the project was not a successful rotation.
    if let ([_, ..], [.., previous, _]) = (view.losses, view.records)
        && let Some(spec) = previous.services.iter().find(|spec| spec.name == old.name)
    {
        let before = values(spec);
        changed.retain(|name, _| before.get(name) == current.get(name));
    }

    let is_earlier = |name: &String, value: &&str| {
        let is_own = |spec: &ServiceSpec| {
            spec.name == old.name || view.before.iter().all(|other| other.name != spec.name)
        };

        let first_use = |value: &&str| {
            view.records
                .iter()
                .position(|record| {
                    record.services.iter().any(|spec| {
                        is_own(spec) && values(spec).values().any(|other| other == value)
                    })
                })
                .unwrap_or(usize::MAX)
        };

        // An earlier deployment may have had the new value as text, from an env file.
        let given = view
            .changes
            .iter()
            .find(|change| change.spec.name == *name)
            .and_then(|change| change.value.as_ref());
        let content = given
            .map(|value| value.0.as_str())
            .filter(|text| !text.is_empty())
            .unwrap_or(value);

        view.reverted.iter().any(|secret| secret == value)
            || view.variables.iter().any(|variable| {
                variable.is_reverted && (variable.id == *value || variable.secret_name == *value)
            })
            || first_use(&content) < first_use(&current[name])
    };
    let names = changed
        .iter()
        .filter(|(name, value)| is_earlier(name, value));
    names
        .map(|(name, _)| {
            let text = format!(
                "{name} of {} would return to an earlier value, which may have been revoked",
                new.name
            );
            Hazard::new(Kind::Secret, name, &new.name, &text)
        })
        .collect()
}

/// Returns the names of the password files of a service's routes.
pub(crate) fn logins(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    spec::routes(spec)
        .into_iter()
        .filter_map(|route| route.auth)
}

/// Finds the password files that would admit a removed user again.
pub(super) fn reverted_logins(view: &View<'_>, new: &ServiceSpec) -> Vec<Hazard> {
    let names = logins(new).filter(|name| view.reverted.contains(name));
    let hazards = names.map(|name| {
        let text = format!(
            "the logins in secret {name} would return to an earlier list, which may have \
             revoked passwords"
        );
        Hazard::new(Kind::Secret, &name, &new.name, &text)
    });
    hazards.collect()
}

/// Finds the password files that have changed since `record`. A rollback keeps them, because it
/// must not admit a removed user again, so it cannot take back a wrong list either.
pub(crate) fn kept_logins(record: &Record, existing: &Existing) -> Vec<Hazard> {
    let names: BTreeSet<_> = record.services.iter().flat_map(logins).collect();
    let changed = names.iter().filter(|name| {
        existing
            .data(DataKind::Secret, name)
            .is_some_and(|own| own.created_at.to_jiff() > record.created_at.to_jiff())
    });
    let hazards = changed.map(|name| {
        let text = format!(
            "the logins in secret {name} have changed since deployment {}, and stay as they \
             are now. To change them, deploy the right file",
            record.number
        );
        Hazard::new(Kind::Secret, name, "", &text)
    });
    hazards.collect()
}

/// Returns the service's secrets by name. The value of a stored one is its ID, or its name in the
/// cluster if the plan has yet to store it.
fn values(spec: &ServiceSpec) -> BTreeMap<String, &str> {
    let (uses, mut values) = (Uses::of(spec), BTreeMap::new());
    for (key, value) in environment(spec)
        .iter()
        .filter_map(|entry| entry.split_once('='))
    {
        let is_outside_file = uses.computed.contains_key(key)
            || uses.listed.contains_key(key)
            || uses.passed.contains(key);
        let secret =
            secret_in(key, value, is_outside_file).filter(|secret| !secret.contains(PLACEHOLDER));
        values.insert(key.to_owned(), secret.unwrap_or_default());
    }

    for file in spec::files(spec, DataKind::Secret) {
        let target = file.target();
        let name = uses
            .files
            .get(target)
            .map_or_else(|| target.trim_start_matches(TARGET), String::as_str);
        values.insert(
            name.to_owned(),
            if file.id().is_empty() {
                file.source()
            } else {
                file.id()
            },
        );
    }
    values
}

/// Finds the passwords and keys that `new` would get as empty strings, because their variables are
/// among `unset`. A variable that a running service already uses was accepted before.
pub(crate) fn undefined(
    survey: &Survey,
    new: &ServiceSpec,
    unset: &BTreeSet<String>,
) -> Vec<Hazard> {
    let (uses, stack) = (Uses::of(new), survey.stack());
    let is_secret = |name: &str| {
        let mut entries = uses.computed.iter();
        is_secret_name(name)
            || entries.any(|(key, tokens)| {
                is_secret_name(key) && text::expressions(tokens).any(|used| used.name == name)
            })
    };
    let is_new = |name: &String| {
        let mut running = survey.existing.services.iter();
        running.all(|old| !Uses::of(&old.spec).references().contains(name))
    };

    let used = uses.references();
    let names = used.intersection(unset).filter(|name| {
        is_secret(name)
            && find(survey.stored(), stack.short_name(&new.name), name).is_none()
            && is_new(name)
    });
    let hazards = names.map(|name| {
        let text = format!(
            "{name} is not set, so {} would get an empty password or key. Set it with shoal project \
             env set {name}, or write ${{{name}:-}} if it may be empty",
            new.name
        );
        Hazard::new(Kind::Secret, name, &new.name, &text)
    });
    hazards.collect()
}
