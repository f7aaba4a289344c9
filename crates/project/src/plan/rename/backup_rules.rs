//! Gives the new names the rules of `backup include` and `backup exclude` that the old names have.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{BackupOverview, BackupRuleChange};
use shoal_types::coverage::Selector;

use super::facts::Facts;
use crate::model::spec::mounts;

/// Returns the missing changes. The new services must have their specs, because the cluster refuses
/// a rule for a name that nothing uses.
///
/// A rule that only the new name has is removed: it was meant for an earlier project of that name.
pub(crate) fn changes(facts: &Facts, rules: &BackupOverview) -> Vec<BackupRuleChange> {
    let verdict = |name: &String| {
        let is_included = rules.included.contains(name);
        (is_included || rules.excluded.contains(name)).then_some(is_included)
    };

    let mut changes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for pair in pairs(facts) {
        let [old, new] = pair.map(|selector| selector.to_string());
        if verdict(&old) != verdict(&new) {
            changes.entry(verdict(&old)).or_default().push(new);
        }
    }
    changes
        .into_iter()
        .map(|(include, names)| BackupRuleChange { names, include })
        .collect()
}

/// Returns the old and the new name of the project, and of its services and volumes.
fn pairs(facts: &Facts) -> BTreeSet<[Selector; 2]> {
    let names = facts.names();
    let stacks = [&facts.old.name, &facts.new.name].map(|name| Selector::Stack(name.clone()));
    let mut pairs = BTreeSet::from([stacks]);

    for spec in facts.old.lasting().map(|service| &service.spec) {
        let new = names.services.get(&spec.name);
        pairs.extend(new.map(|new| [&spec.name, new].map(|name| Selector::Service(name.clone()))));

        // A volume that no task has used yet has no copy.
        for old in mounts(spec).iter().map(|mount| &mount.source) {
            let new = names.volumes.get(old);
            pairs.extend(new.map(|new| [old, new].map(|name| Selector::Volume(name.clone()))));
        }
    }
    for (old, new) in facts.copies(&names) {
        pairs.extend(new.map(|new| [old.name.clone(), new].map(Selector::Volume)));
    }
    pairs
}
