//! `shoal project rename`: continues a project under another name, on copies of its volumes.
//!
//! 1. Services without tasks claim the new name.
//! 2. The old services are [held], and their tasks end.
//! 3. The volumes, networks, secrets, configs and variables are copied.
//! 4. The new services get their specs, and then start.
//!
//! Each step is safe to repeat. The old project stays as the way back, until the user removes it.

use clap::Args;
use shoal_api_types::{
    client::{Client, Filters},
    wire::{DeployedService, DeploymentCheck, NodeState},
};
use shoal_types::{object::is_deployment_config, spec::stack_of};

use super::Project;
use crate::{
    engine::{
        model::{
            held::{self, Phase},
            stack::{Stack, check_new_name},
        },
        ops::rename::{self, Steps},
        plan::rename::facts::{Facts, Side},
        run::{expiry, survey::read_existing, variables},
        translate::migrated,
    },
    error::{CliError, Result},
    output,
};

#[derive(Debug, Args)]
pub(super) struct RenameArgs {
    /// Show the planned changes without applying them
    #[arg(long, visible_alias = "dry-run")]
    plan: bool,
    /// Stop the project NAME, and start this one again with the data that it had before the rename
    #[arg(long)]
    undo: bool,
    /// Send your registry credentials to the nodes, so that they can pull private images
    #[arg(long)]
    with_registry_auth: bool,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
    #[arg(value_name = "NAME")]
    name: String,
}

pub(super) async fn run(project: &Project<'_>, args: &RenameArgs) -> Result {
    let (api, old, new) = (&project.session.api, &project.name, &args.name);
    check_new_name(new)?;
    if old.eq_ignore_ascii_case(new) {
        return Err(CliError::message(format!(
            "the project is already called {old}: pass its former name with --project-name"
        )));
    }
    if !api.whoami().await?.stack.is_empty() {
        return Err(CliError::message(
            "a rename needs an administrator, not a stack's token",
        ));
    }
    for name in [old, new] {
        if expiry::is_fork(api, name).await {
            return Err(CliError::message(format!(
                "{name} is a fork, which cannot take part in a rename: remove it, or use another name"
            )));
        }
    }

    for name in [old, new] {
        if let Some(source) = crate::project::follow::source(api, name).await? {
            return Err(CliError::message(format!(
                "{name} follows {source}: run shoal project -p {name} unfollow first, and follow again after the rename"
            )));
        }
    }

    let mut facts = Facts::default();
    (facts.old.name, facts.new.name) = (old.clone(), new.clone());
    read(api, &mut facts).await?;
    if facts.old.lasting().next().is_none() {
        return Err(project.not_deployed());
    }

    let lines = if args.undo {
        plan_undo(&facts)?
    } else {
        plan(project, &mut facts).await?
    };
    output::line(format!(
        "Plan for {old} on {}:\n  {}\n",
        api.endpoint(),
        lines.join("\n  ")
    ))?;
    if args.plan {
        return Ok(());
    }
    if !args.yes && !output::confirm("Apply this plan?")? {
        return Err(CliError::message(
            "Nothing was changed. Pass --yes to skip the prompt.",
        ));
    }

    let steps = Steps::new(project.session, args.with_registry_auth);
    let (live, stopped) = if args.undo {
        steps.undo(&facts).await?;
        (old, new)
    } else {
        let next = format!("\nRun the command again to continue, or add --undo to return to {old}");
        steps
            .rename(&mut facts)
            .await
            .map_err(|error| error.wrap("", next))?;
        (new, old)
    };
    output::line(format!(
        "The project is now called {live}. Use that name in its Compose file\nWhen you have checked it, delete the other copy with: shoal project -p {stopped} rm --volumes"
    ))
}

/// Reads the cluster's part of the facts.
pub(crate) async fn read(api: &Client, facts: &mut Facts) -> Result {
    for Side {
        name,
        existing,
        variables,
        ..
    } in [&mut facts.old, &mut facts.new]
    {
        *existing = read_existing(api, &Stack(name)).await?;
        existing
            .configs
            .retain(|config| !is_deployment_config(&config.spec.labels));
        *variables = variables::read(api, name).await?.unwrap_or_default();
    }

    facts.aliases = api.deployments(&facts.old.name).await?.data;
    facts.aliases.retain(|entry| !entry.alias.is_empty());

    let (all, own) = (
        Filters::default(),
        [facts.old.name.as_str(), &facts.new.name].map(Some),
    );
    (facts.volumes, facts.others) =
        tokio::try_join!(api.swarm_volumes(&all), api.services(&all, false))?;
    facts
        .others
        .retain(|service| !own.contains(&stack_of(&service.spec.labels)));
    Ok(())
}

/// Returns the plan's lines. Fails if anything would be lost or refused.
async fn plan(project: &Project<'_>, facts: &mut Facts) -> Result<Vec<String>> {
    // Only the files tell a fixed name from one that has the project's prefix.
    let stored = facts.old.variables.clone();
    for side in [&mut facts.old, &mut facts.new] {
        let loaded = project.load(&side.name, stored.clone())?;
        loaded.report.check()?;
        side.files = loaded.project;
    }
    migrated::check_finished(&facts.old.existing.services)?;

    let names = facts.names();
    let mut obstacles = facts.obstacles(&names);
    if obstacles.is_empty() && !facts.is_copied() {
        obstacles.extend(ask_cluster(&project.session.api, facts).await?);
    }
    if obstacles.is_empty() {
        return Ok(facts.lines(&names));
    }
    Err(CliError::message(format!(
        "cannot rename {}:\n  {}\nNothing was changed.",
        project.name,
        Vec::from_iter(obstacles).join("\n  ")
    )))
}

/// Returns the obstacles that only the cluster knows.
async fn ask_cluster(api: &Client, facts: &Facts) -> Result<Vec<String>> {
    let (old, names) = (&facts.old, facts.names());
    let specs = old
        .lasting()
        .map(|service| names.service(&held::release(&service.spec)));
    let services = rename::in_order(specs).map(|spec| DeployedService { id: None, spec });
    let replaced = old
        .existing
        .services
        .iter()
        .chain(&facts.new.existing.services);
    let request = DeploymentCheck {
        remove: replaced.map(|service| service.id.clone()).collect(),
        networks: rename::missing_networks(facts, &names),
        services: services.collect(),
        ..DeploymentCheck::default()
    };

    let verdict = api.check_deployment(&request).await?;
    if !verdict.supports_changes {
        return Ok(vec![
            "a node runs an older release: upgrade all nodes".to_owned(),
        ]);
    }
    let mut found: Vec<_> = verdict
        .problems
        .into_iter()
        .map(|problem| format!("{}: {}", problem.name, problem.message))
        .collect();

    if api.deployments(&old.name).await?.lease.is_some() {
        found.push("a deployment has not finished: wait for it, or run shoal deploy".to_owned());
    }
    for name in [&old.name, &facts.new.name] {
        let note = expiry::note(api, name).await;
        found.extend(note.map(|note| format!("{note}: deploy it with --expires never first")));
    }
    if api
        .routes(&Filters::default())
        .await?
        .iter()
        .any(|route| route.maintenance && route.stack == old.name)
    {
        found.push("the maintenance page would disappear: turn it off first".to_owned());
    }

    let tasks = api.tasks(&Stack(&old.name).filters()).await?;
    for node in api.nodes(&Filters::default()).await? {
        if node.status.state != NodeState::Ready
            && tasks
                .iter()
                .any(|task| task.node_id == node.id && !task.status.state.is_terminal())
        {
            found.push(format!(
                "{} is down, and its tasks may still write: start or remove it",
                node.name()
            ));
        }
    }
    Ok(found)
}

fn plan_undo(facts: &Facts) -> Result<Vec<String>> {
    let (old, new) = (&facts.old.name, &facts.new.name);
    let is_begun = facts.old.phases(new).contains(&Some(Phase::Replaced))
        || facts.new.phases(old).iter().any(Option::is_some);
    let is_incomplete = |phase: &Phase| *phase != Phase::Replaced;
    if !is_begun || facts.old.phases(new).iter().flatten().any(is_incomplete) {
        return Err(CliError::message(format!(
            "{old} was not renamed to {new}: pass the former name with --project-name"
        )));
    }

    let mut lines = vec![
        format!("Stop all services of {new}"),
        format!("Start the services of {old}"),
    ];
    if facts.is_copied() {
        lines.push(format!("WARNING: {old} lacks everything that {new} has written. That stays in the volumes of {new}"));
    }
    Ok(lines)
}
