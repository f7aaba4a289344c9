//! Runs a project's migrations again, after a lost volume has come back from an earlier copy.

use std::time::Duration;

use futures_util::FutureExt as _;
use shoal_api_types::{client::Filters, wire::Recipe};

use super::{images, volumes};
use crate::{
    error::Result,
    model::{
        event::ProgressLines,
        options::{OnLoss, Options, Rehearsal},
    },
    plan::{images::Images, recipe::Settings, safety::Safety},
    run::{context::Context, ready},
    text::{printable::one_line, shell::quote_if_needed},
};

/// Like [`ready::until_running`], but also repeats the migrations that the data of the services
/// lacks. Do not use it after a restore that a person has chosen, perhaps to undo a migration.
pub async fn until_working(
    cx: &Context,
    ids: &[String],
    timeout: Duration,
    board: &mut dyn ProgressLines,
) -> Result<Vec<String>> {
    // The databases must run first. Their clients may fail until the migrations have run.
    let problems = ready::until_running(cx, ids, false, timeout, board).await?;

    let all = cx.services(&Filters::default(), false).await?;
    let services = all
        .iter()
        .filter(|own| ids.contains(&own.id) && !own.is_held());
    let mut projects = volumes::projects(cx, services).await?;
    projects.retain(|(_, history)| !history.unmigrated.is_empty());
    if projects.is_empty() {
        return Ok(problems);
    }

    let mut failures = Vec::new();
    for (name, history) in projects {
        cx.line(format!(
            "The data in {} is older than the last migrations of {name}, so they run again",
            history.unmigrated.join(", ")
        ))?;
        let recipe = history.recipe.unwrap_or_default();
        if let Err(error) = repeat(cx, name, &recipe).boxed_local().await {
            failures.push(format!(
                "{name} lacks its migrations: {}. To run them: shoal deploy -p {}",
                one_line(&error.to_string()),
                quote_if_needed(name)
            ));
        }
    }
    failures.extend(ready::until_running(cx, ids, false, timeout, board).await?);
    Ok(failures)
}

async fn repeat(cx: &Context, name: &str, recipe: &Recipe) -> Result {
    let options = Options {
        // The live release has passed its rehearsal, and there is no better state to return to.
        rehearsal: Rehearsal::Never,
        on_loss: OnLoss::Keep,
        ..Options::default()
    };
    let (cause, consent) = ("migrations after a restore".to_owned(), Safety::default());
    let proposal =
        images::plan_with(cx, name, &migrating(recipe), cause, options, &consent).await?;
    proposal.apply(cx, &consent).await
}

/// Returns the deployed images of the services that have migrations, and of those migrations.
fn migrating(recipe: &Recipe) -> Images {
    let mut names = Vec::new();
    for (name, entry) in &recipe.services {
        let has_steps = Settings::of(entry).is_some_and(|own| !own.steps.is_empty());
        if has_steps || !entry.migrations.is_empty() {
            names.push(name);
            names.extend(&entry.migrations);
        }
    }

    let entries = recipe
        .services
        .iter()
        .filter(|(name, _)| names.contains(name));
    entries
        .map(|(name, entry)| (name.clone(), entry.image.clone()))
        .collect()
}
