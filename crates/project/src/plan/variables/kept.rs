//! `--rollback --keep-variables`: gives recorded services the values that the stack has now.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::DataKind,
    wire::{Service, ServiceSpec, Variable},
};
use shoal_compose::variables::{
    Uses, applying, text,
    uses::{entry, key_of},
};
use shoal_types::variable::PLACEHOLDER;

use crate::{
    error::Result,
    model::{
        spec,
        stack::Stack,
        variables::{bind::Layout, values},
    },
};

/// A variable that no longer exists keeps its recorded value, because the old version needs one.
pub(crate) fn apply(
    recorded: &mut [ServiceSpec],
    running: &[Service],
    stack: &Stack<'_>,
    stored: &[Variable],
) -> Result {
    let layout = Layout::of(stack, &recorded.iter().collect::<Vec<_>>());
    for spec in recorded {
        let current = running
            .iter()
            .map(|service| &service.spec)
            .find(|now| now.name == spec.name);
        // A service that was renamed or removed since then gets the values of the others.
        let mut sources: Vec<_> = running.iter().map(|service| &service.spec).collect();
        sources.sort_by_key(|other| other.name == spec.name);
        for source in sources {
            copy_local(spec, source);
        }

        let uses = Uses::of(spec);
        let mut names = uses.references();
        names.extend(uses.listed.into_keys().chain(uses.replaced.into_keys()));
        names.extend(current.into_iter().flat_map(|now| values(now).into_keys()));
        let applying = applying(stored, layout.short_name(spec));
        let names: BTreeSet<&str> = names
            .iter()
            .map(String::as_str)
            .filter(|name| applying.contains_key(name))
            .collect();
        layout.update(spec, current, stored, &names)?;
    }
    Ok(())
}

/// Copies the secrets of `source`, and the values that it got from the deploying machine.
fn copy_local(spec: &mut ServiceSpec, source: &ServiceSpec) {
    let (mut uses, theirs) = (Uses::of(spec), Uses::of(source));
    let mut local = BTreeMap::new();
    for (key, tokens) in &theirs.computed {
        local.extend(text::parts(entry(source, key).unwrap_or_default(), tokens));
    }
    local.retain(|name, value| theirs.local.contains(*name) && !value.contains(PLACEHOLDER));

    let container = spec.container_mut();
    for line in &mut container.env {
        let key = key_of(line).to_owned();
        let has_same_origin = uses
            .listed
            .get(&key)
            .is_some_and(|file| theirs.listed.get(&key) == Some(file))
            || (uses.passed.contains(&key) && theirs.passed.contains(&key));
        if let Some(value) =
            entry(source, &key).filter(|value| has_same_origin && !value.contains(PLACEHOLDER))
        {
            *line = format!("{key}={value}");
            uses.computed.remove(&key);
            uses.computed.extend(
                theirs
                    .computed
                    .get(&key)
                    .map(|tokens| (key, tokens.clone())),
            );
        } else if let Some(tokens) = uses.computed.get_mut(&key) {
            for (name, value) in &local {
                if let Some((new, new_tokens)) =
                    text::replace(&line[key.len() + 1..], tokens, name, &|_| {
                        Some((*value).to_owned())
                    })
                {
                    (*line, *tokens) = (format!("{key}={new}"), new_tokens);
                }
            }
        }
    }

    for file in &mut container.secrets {
        if let Some(now) = spec::files(source, DataKind::Secret)
            .iter()
            .find(|now| now.source() == file.source())
        {
            file.secret_id.clone_from(&now.secret_id);
        }
    }
    uses.store(spec);
}
