//! Decides which values a new preview keeps from the stack that it was copied from.
//!
//! The copied data needs its passwords, but the preview must have its own host names.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{ServiceSpec, Variable, VariableChange, VariableSpec};
use shoal_compose::{
    Loaded, Sources,
    variables::{Uses, find, text, uses::environment},
};
use shoal_types::{object::Sensitive, variable::PLACEHOLDER};

use crate::{
    model::{credentials::secret_in, stack::Stack, variables::bind::DEFAULT_FILE},
    translate::forked,
};

/// Returns whether a copied variable gives way to the value in the preview's files.
pub(crate) fn yields(copied: &VariableSpec, sources: &Sources, loaded: &Loaded) -> bool {
    let name = &copied.name;
    let has_own =
        sources.defines(name) || (copied.is_plain && loaded.local_variable(name).is_some());
    has_own && secret_in(name, "", false).is_none()
}

/// Returns the changes that store those values of the `copied` services which the preview's files
/// lack, or which are passwords of the data.
pub fn inherited(
    copied: &[&ServiceSpec],
    stored: &[Variable],
    loaded: &Loaded,
) -> Vec<VariableChange> {
    let with_data = copied.iter().filter(|spec| forked::has_data(spec));
    let passwords: BTreeSet<&str> = with_data
        .flat_map(|spec| entries(spec))
        .filter_map(|(key, value)| secret_in(key, value, false))
        .collect();
    let is_password =
        |key: &str, value: &str| passwords.contains(secret_in(key, value, false).unwrap_or(value));
    let is_fixed = |name: &str| {
        loaded
            .report
            .variables
            .uses
            .values()
            .any(|uses| uses.fixed.contains_key(name))
    };

    let (stack, mut kept) = (Stack(&loaded.name), BTreeMap::new());
    for spec in copied {
        let (service, uses) = (stack.short_name(&spec.name), Uses::of(spec));
        for (key, value) in entries(spec) {
            let mut parts =
                text::parts(value, uses.computed.get(key).map_or(&[][..], Vec::as_slice));
            parts.extend(uses.passed.contains(key).then_some((key, value)));
            for (name, part) in &parts {
                let is_needed = match loaded.local_variable(name) {
                    Some(own) => own != *part && is_password(name, part),
                    None => {
                        uses.local.contains(*name) && (is_password(name, part) || !is_fixed(name))
                    }
                };
                kept.extend(is_needed.then(|| (("", (*name).to_owned()), (*part).to_owned())));
            }

            if let Some(new) = loaded
                .project
                .services
                .0
                .get(service)
                .filter(|_| parts.is_empty())
            {
                let is_needed = match new.environment.0.get(key).and_then(Option::as_deref) {
                    Some(own) => {
                        is_password(key, value)
                            && secret_in(key, own, false) != secret_in(key, value, false)
                    }
                    None => uses.listed.contains_key(key),
                };
                kept.extend(is_needed.then(|| ((service, key.to_owned()), value.to_owned())));
            }
        }
    }

    kept.retain(|(service, name), value| {
        let is_free = |old: &Variable| !old.pattern.is_empty() && is_password(name, value);
        !value.is_empty()
            && !value.contains(PLACEHOLDER)
            && find(stored, service, name).is_none_or(is_free)
    });
    let changes = kept
        .into_iter()
        .map(|((service, name), value)| VariableChange {
            spec: VariableSpec {
                service: service.to_owned(),
                file: if service.is_empty() { DEFAULT_FILE } else { "" }.to_owned(),
                overrides: !service.is_empty(),
                is_plain: is_fixed(&name),
                name,
                inputs: Vec::new(),
            },
            value: Some(Sensitive(value)),
            ..VariableChange::default()
        });
    changes.collect()
}

fn entries(spec: &ServiceSpec) -> impl Iterator<Item = (&str, &str)> {
    environment(spec)
        .iter()
        .filter_map(|entry| entry.split_once('='))
}
