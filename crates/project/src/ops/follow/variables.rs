//! Stores the variables that the live project has from this machine.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{Variable, VariableChange, VariableSpec, VariableUpdate};
use shoal_compose::{
    Loaded,
    selection::relative,
    stored::{INDIRECT, TESTED, is_local, read_env_file},
    variables::Uses,
};
use shoal_types::object::Sensitive;

use super::repository::Repository;
use crate::{
    error::{Error, Result},
    model::{
        options::{OnLoss, Options},
        step::Step,
        survey::Survey,
    },
    ops::variables,
    plan::{
        rehearsal::starts_tasks,
        safety::Safety,
        variables::{recipients::NO_FILE, set},
    },
    run::context::Context,
};

/// Returns the changes that store the values of the shell, and of the env files that Git lacks.
/// A stored value is never replaced, because this machine may have one for development.
pub(super) fn missing(
    loaded: &Loaded,
    survey: &Survey,
    repository: &Repository,
) -> Result<VariableUpdate> {
    let (services, local) = (&survey.existing.services, &loaded.report.variables);
    let live: Vec<_> = services.iter().map(|old| Uses::of(&old.spec)).collect();
    let mut interpolated: BTreeSet<_> = live.iter().flat_map(|uses| uses.local.clone()).collect();
    // A token may have written those names, and must not get other values of this shell.
    interpolated.retain(|name| local.uses.values().any(|uses| uses.local.contains(name)));
    // Host paths keep the home directory of their first deployment.
    interpolated.remove("HOME");

    // The files that fill `${KEY}` come first, because their values belong to the whole project.
    let mut paths: Vec<_> = loaded
        .report
        .env_files
        .iter()
        .filter(|path| path.is_file())
        .collect();
    paths.sort_by_key(|path| !local.sources.contains(*path));
    let mut imports = Vec::new();
    for path in paths {
        let file = relative(path, &loaded.directory);
        let mut values = read_env_file(&path.to_string_lossy()).unwrap_or_default();
        values.retain(|name, (value, _)| {
            let is_origin = local.sources.contains(path)
                && loaded.local_variable(name).as_ref() == Some(value)
                && interpolated.remove(name);
            let mut listed = live.iter().filter_map(|uses| uses.listed.get(name));
            is_origin || listed.any(|other| *other == file || local.sources.contains(path))
        });
        imports.extend((!repository.has(path)).then_some((file, values)));
    }
    let of_shell = interpolated
        .into_iter()
        .filter_map(|name| Some((name.clone(), (std::env::var(name).ok()?, Vec::new()))));
    imports.push((NO_FILE.to_owned(), of_shell.collect()));

    let (mut stored, mut changes) = (survey.stored().to_vec(), BTreeMap::new());
    for (file, mut values) in imports {
        values.retain(|name, _| {
            !is_local(name) && survey.stored().iter().all(|old| old.spec.name != *name)
        });
        let given = values.into_iter().map(|(name, (value, inputs))| {
            let mut keys = local
                .uses
                .values()
                .filter_map(|uses| uses.fixed.get(&name))
                .flatten();
            let is_plain = keys.any(|key| ![INDIRECT, TESTED].contains(&key.as_str()));
            VariableChange {
                spec: VariableSpec {
                    name,
                    file: file.clone(),
                    inputs,
                    is_plain,
                    ..VariableSpec::default()
                },
                value: Some(Sensitive(value)),
                ..VariableChange::default()
            }
        });

        let given: Vec<_> = given.collect();
        for change in set::changes(
            &survey.stack(),
            &[String::new()],
            &given,
            &stored,
            services,
            local.uses.clone(),
        )?
        .0
        {
            stored.push(Variable {
                spec: change.spec.clone(),
                ..Variable::default()
            });
            changes.insert(
                (change.spec.name.clone(), change.spec.service.clone()),
                change,
            );
        }
    }
    Ok(VariableUpdate {
        changes: changes.into_values().collect(),
    })
}

/// Fails without a change if a running service has other values.
pub async fn store(cx: &Context, stack: &str, update: VariableUpdate) -> Result {
    let survey = Box::pin(Survey::read(cx, stack, false)).await?;
    if survey.history.unfinished.is_some() {
        return Err(Error::message(format!(
            "{stack} has an unfinished deployment, so its variables cannot be compared: finish it with shoal deploy first"
        )));
    }

    let options = Options {
        quiet: true,
        on_loss: OnLoss::Keep,
        ..Options::default()
    };
    let Some(mut proposal) = Box::pin(variables::plan(cx, survey, update, false, options, &|_| {
        Ok(())
    }))
    .await?
    else {
        return Ok(());
    };

    let written = proposal.plan.steps.iter().filter_map(Step::write);
    let changed = written.filter(|new| starts_tasks(new, &proposal.survey.existing.networks));
    let lines: Vec<_> = changed.flat_map(|new| new.lines(false)).collect();
    if !lines.is_empty() {
        return Err(Error::message(format!(
            "this machine's variables differ from those that are live:\n  {}\nNothing was changed. Store the right values with shoal project env set, and run the command again",
            lines.join("\n  ")
        )));
    }

    // No task changes, so the stored values are those that are live.
    proposal.hazards.clear();
    proposal.apply(cx, &Safety::default()).await
}
