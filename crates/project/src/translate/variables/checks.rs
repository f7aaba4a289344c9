//! Keeps a deployment from silently using an empty or outdated value.

use std::collections::BTreeSet;

use shoal_api_types::wire::{ServiceSpec, Variable};
use shoal_compose::{
    Loaded,
    stored::{INDIRECT, TESTED},
    variables::{Uses, find},
};

use crate::model::{
    stack::Stack,
    step::{Plan, Step},
    variables::{bind::Layout, is_service_file, leftover_note, values},
};

/// Returns the value that this machine has for a variable of the whole project.
pub(crate) fn local_value(loaded: &Loaded, variable: &Variable) -> Option<String> {
    let name = &variable.spec.name;
    if !variable.spec.service.is_empty() || variable.id.is_empty() {
        return None;
    }

    loaded.local_variable(name).or_else(|| {
        let mut services = loaded.report.variables.uses.iter();
        let (service, _) = services.find(|(_, uses)| {
            uses.listed.get(name) == Some(&variable.spec.file) && !uses.computed.contains_key(name)
        })?;
        loaded
            .project
            .services
            .0
            .get(service)?
            .environment
            .0
            .get(name)?
            .clone()
    })
}

/// Reports the stored values that the client needs but lacks, and the local ones that it ignores.
pub(crate) fn local_values(loaded: &mut Loaded, stored: &[Variable], equal: &BTreeSet<String>) {
    let mut ignored = Vec::new();
    for variable in stored
        .iter()
        .filter(|v| v.spec.service.is_empty() && !v.id.is_empty())
    {
        let name = variable.spec.name.as_str();
        if !equal.contains(&variable.id) {
            // The cluster compares only the stack's own variables.
            ignored.extend(variable.pattern.is_empty().then_some(name));
        } else if loaded.local_variable(name).is_some() {
            continue;
        }

        let needed = loaded
            .report
            .variables
            .uses
            .iter()
            .find_map(|(service, uses)| {
                let mut keys = uses.fixed.get(name)?.iter();
                let key = keys
                    .find(|key| *key == INDIRECT || (*key != TESTED && variable.value.is_none()))?;
                Some((service.clone(), key.clone()))
            });
        let Some((service, key)) = needed else {
            continue;
        };
        let message = if key == INDIRECT {
            format!(
                "uses a value that an env file computes from {name}, which is stored with another value. Store the computed variable too"
            )
        } else {
            format!(
                "uses {name} in {key}, but cannot read its stored value. Set the same value in the shell, or store it again as a readable one: shoal project env set --plain {name}=VALUE"
            )
        };
        loaded.report.problem(&["services", &service], message);
    }

    if !ignored.is_empty() {
        let subject = format!("this machine has other values of {},", ignored.join(", "));
        let message = "but the stored ones apply. Change them with shoal project env set";
        loaded.report.warning("WARNING", &subject, message, 0);
    }
}

/// Names the imported variables whose lines have since been removed from their file.
pub(crate) fn leftovers(loaded: &mut Loaded, stored: &[Variable]) {
    let (files, found) = (&loaded.report.env_files, &loaded.report.variables);
    let left = stored
        .iter()
        .map(|variable| &variable.spec)
        .filter(|variable| {
            let mut services = loaded.project.services.0.values();
            let is_defined = if found.is_source(&variable.file) {
                loaded.local_variable(&variable.name).is_some()
            } else {
                services.any(|service| service.environment.0.contains_key(&variable.name))
                    || (found
                        .included
                        .keys()
                        .any(|path| path.ends_with(&variable.file))
                        && found
                            .uses
                            .values()
                            .any(|uses| uses.references().contains(&variable.name)))
            };
            !is_defined
                && !variable.overrides
                && !variable.file.is_empty()
                && found.missing.is_empty()
                && files.iter().any(|path| path.ends_with(&variable.file))
        });

    for variable in left.collect::<Vec<_>>() {
        loaded
            .report
            .warning("WARNING", &variable.name, &leftover_note(variable), 0);
    }
}

/// Refuses to fill `${KEY}` with a value from a service's env file, unless `old` already has it.
pub(crate) fn foreign_values(
    loaded: &mut Loaded,
    layout: &Layout,
    new: &ServiceSpec,
    old: Option<&ServiceSpec>,
    equal: &BTreeSet<String>,
) {
    let (service, uses) = (layout.short_name(new), Uses::of(new));
    let had = old.map(Uses::of).unwrap_or_default();
    let had_references = had.references();
    for name in uses.references() {
        let Some(variable) = find(loaded.stored(), service, &name) else {
            continue;
        };

        let file = layout.file_of(&variable.spec);
        let is_foreign = variable.spec.service.is_empty()
            && is_service_file(file, loaded.report.variables.uses.values())
            && uses.interpolated(|other| other == file).contains(&name);
        let is_same = equal.contains(&variable.id) && uses.local.contains(&name);
        let is_given = had_references.contains(&name) && !had.local.contains(&name);
        if is_foreign && !is_same && !is_given {
            let message = format!(
                "uses ${{{name}}}, but the stored {name} belongs to the services that read {file}. To limit it to them, run: shoal project env set --from-file {file}"
            );
            loaded.report.problem(&["services", service], message);
        }
    }
}

/// Reports the env files that are missing, and that no stored variable stands in for.
pub(crate) fn missing_files(loaded: &mut Loaded, layout: &Layout, new: &ServiceSpec) {
    let (service, uses) = (layout.short_name(new), Uses::of(new));
    let (stored, missing) = (loaded.stored(), &loaded.report.variables.missing);
    let mut problems = Vec::new();
    for file in uses
        .env_files
        .iter()
        .filter(|file| missing.get(*file) == Some(&true))
    {
        let stands_in = |v: &Variable| match v.spec.service.as_str() {
            "" => layout.file_of(&v.spec) == file,
            scope => scope == service,
        };
        if !stored.iter().any(stands_in) {
            problems.push(format!("needs the missing file {file}. Store it with: shoal project env set --from-file {file}"));
        }
    }

    for problem in problems {
        loaded.report.problem(&["services", service], problem);
    }
}

/// Warns that a rollback restores the values in the services, but not the stored ones.
pub(crate) fn rollback_notes(
    plan: &Plan,
    stack: &Stack<'_>,
    stored: &[Variable],
) -> Option<String> {
    let mut names = BTreeSet::new();
    for step in &plan.steps {
        let Step::Submit(submission) = step else {
            continue;
        };
        let service = submission
            .spec
            .name
            .strip_prefix(&stack.scope(""))
            .unwrap_or_default();
        let restored = values(&submission.spec);
        let running = submission
            .old
            .iter()
            .flat_map(|old| values(&old.spec).into_keys());
        let all = running.chain(restored.keys().cloned());
        names.extend(
            all.filter(|name| restored.get(name) != find(stored, service, name).map(|v| &v.id)),
        );
    }

    let names = names.into_iter().collect::<Vec<_>>().join(", ");
    (!names.is_empty()).then(|| {
        format!("WARNING: the services return to their earlier {names}, but the stored values stay, and the next deployment applies them again. If they are wrong, correct them with shoal project env set or unset. To keep the current ones, run shoal deploy --rollback with --keep-variables")
    })
}
