//! `shoal stack …`: deploys the services, networks, secrets and configs of Compose files.
//!
//! The daemon has no stack object. A stack's objects carry its name in a label and as a name prefix.

pub(crate) mod compose;
pub(crate) mod deploy;

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use shoal_api_types::{client::Filters, wire::Map};
use shoal_project::{
    model::hazard::Hazard,
    model::{
        desired,
        stack::{NAMESPACE, Stack},
    },
    ops::remove,
    plan::safety::Safety,
    run::expiry,
    text::human,
};

use crate::{
    error::{CliError, Result},
    opts::{self, Confirmation, ListArgs, TableFormat},
    output::{self, Columns, Row, table},
    service::{self, TaskListArgs},
    session::Session,
    suggest,
};

#[derive(Debug, Subcommand)]
pub(crate) enum StackCommand {
    /// Print the Compose files merged into one, with variables expanded
    Config {
        #[command(flatten)]
        sources: compose::SourceArgs,
        /// Merge the files without expanding variables
        #[arg(long)]
        skip_interpolation: bool,
    },
    /// Deploy a new stack or update an existing stack
    #[command(
        visible_alias = "up",
        override_usage = "shoal stack deploy [OPTIONS] STACK"
    )]
    Deploy(deploy::DeployArgs),
    /// List stacks
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        format: TableFormat,
    },
    /// List the tasks in the stack
    Ps {
        #[command(flatten)]
        tasks: TaskListArgs,
        #[arg(value_name = "STACK")]
        stack: String,
    },
    /// Remove one or more stacks
    #[command(
        visible_aliases = ["remove", "down"]
    )]
    Rm(RemoveArgs),
    /// List the services in the stack
    Services {
        #[command(flatten)]
        list: ListArgs,
        #[arg(value_name = "STACK")]
        stack: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Exit without waiting for the stack's tasks to stop (default true)
    #[arg(short, long, value_name = "bool")]
    detach: Option<bool>,
    /// Also delete the stack's volumes, variables, logs and images on every node, and wait for that
    #[arg(short, long)]
    volumes: bool,
    #[command(flatten)]
    consent: RemovalConsent,
    #[arg(required = true, value_name = "STACK")]
    stacks: Vec<String>,
}

/// The flags that agree to the removal of a stack.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RemovalConsent {
    /// Accept this hazard, as the plan names it
    #[arg(long, value_name = "list", value_parser = opts::hazards::hazard_id)]
    pub(crate) accept: Vec<String>,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
}

impl RemovalConsent {
    /// Shows `hazards`, and fails unless each one is accepted.
    pub(crate) fn settle(&self, hazards: &[Hazard]) -> Result {
        opts::hazards::show(hazards)?;
        let accept = self.accept.clone();
        opts::hazards::settle(self.confirmation, &mut Safety { accept }, hazards).map(drop)
    }

    /// Asks whether to delete the data of `stack`, and returns the accepted hazards.
    pub(crate) fn ask(&self, stack: &str, hazards: &Map) -> Result<Vec<String>> {
        let question = format!("Remove {stack} and delete its data? This cannot be undone.");
        self.confirmation.ask(&question, "Nothing was removed")?;

        let mut accepted = self.accept.clone();
        for (id, text) in hazards.iter().filter(|(id, _)| !self.accept.contains(id)) {
            if self.confirmation.is_interactive()
                && output::confirm(&format!("HAZARD: {text}. Do you intend to lose that?"))?
            {
                accepted.push(id.clone());
            }
        }
        Ok(accepted)
    }
}

pub(crate) async fn run(session: &Session, command: StackCommand) -> Result {
    match command {
        StackCommand::Config {
            sources,
            skip_interpolation,
        } => {
            let mut loaded = compose::load(&sources, "", !skip_interpolation)?;
            loaded.report.check()?;
            compose::print_warnings(&loaded);
            let text = loaded.to_yaml();
            // Only a warning, because the file may be an override or meant for another machine.
            if !skip_interpolation
                && let Err(problems) = desired::Desired::of(&mut loaded, &Stack("stack"))
            {
                output::note(format!(
                    "WARNING: stack deploy would refuse this configuration:\n{problems}"
                ));
            }
            output::write(text)
        }
        StackCommand::Deploy(args) => deploy::run(session, &args).await,
        StackCommand::Ls { format } => ls(session, &format).await,
        StackCommand::Ps { tasks, stack } => ps(&session.for_stack(&stack), &stack, &tasks).await,
        StackCommand::Rm(args) => rm(session, &args).await,
        StackCommand::Services { list, stack } => {
            services(&session.for_stack(&stack), &stack, &list).await
        }
    }
}

const COLUMNS: Columns = Columns {
    kind: "*stack.stackContext",
    titles: &[("Name", "NAME"), ("Services", "SERVICES")],
    table: "{{.Name}}\t{{.Services}}",
};

/// Docker's columns are extended only while a stack expires or is being removed.
const EXPIRY_COLUMNS: Columns = Columns {
    titles: &[
        ("Name", "NAME"),
        ("Services", "SERVICES"),
        ("Expires", "EXPIRES"),
        ("ForkOf", "FORK OF"),
    ],
    table: "{{.Name}}\t{{.Services}}\t{{.Expires}}",
    ..COLUMNS
};

const FORK_COLUMNS: Columns = Columns {
    table: "{{.Name}}\t{{.Services}}\t{{.Expires}}\t{{.ForkOf}}",
    ..EXPIRY_COLUMNS
};

async fn ls(session: &Session, format: &str) -> Result {
    let filters = Filters::default().with("label", NAMESPACE);
    let (services, expiring) = tokio::join!(
        session.api.services(&filters, false).into_future(),
        session.api.stacks().into_future()
    );
    // Docker and older releases lack the second route.
    let (services, expiring) = (services?, expiring.unwrap_or_default());
    let shows_forks =
        expiring.iter().any(|own| !own.fork_of.is_empty()) || format.contains(".ForkOf");
    let shows_expiry = shows_forks || !expiring.is_empty() || format.contains(".Expires");

    let mut counts: BTreeMap<&str, u64> =
        expiring.iter().map(|own| (own.name.as_str(), 0)).collect();
    for service in &services {
        let stack = service.spec.labels.get(NAMESPACE);
        *counts.entry(stack.map_or("", String::as_str)).or_default() += 1;
    }
    let mut stacks: Vec<(&str, u64)> = counts.into_iter().collect();
    stacks.sort_by(|(a, _), (b, _)| human::natural(a, b));
    let row = |(stack, services): &(&str, u64)| {
        let row = Row::default()
            .with("Name", stack)
            .with("Services", services);
        if !shows_expiry {
            return row;
        }
        let status = expiring.iter().find(|own| own.name == *stack);
        let row = row.with("ForkOf", status.map_or("", |own| own.fork_of.as_str()));
        row.with(
            "Expires",
            status.map_or_else(|| "never".to_owned(), expiry::column),
        )
    };
    let rows: Vec<Row> = stacks.iter().map(row).collect();
    let columns = if shows_forks {
        &FORK_COLUMNS
    } else if shows_expiry {
        &EXPIRY_COLUMNS
    } else {
        &COLUMNS
    };
    table::print(format, false, columns, &rows)
}

async fn ps(session: &Session, stack: &str, args: &TaskListArgs) -> Result {
    let own = Stack::checked(stack)?;
    let tasks = session
        .api
        .tasks(&own.select(opts::filters(&args.filter)))
        .await?;
    let services = session.api.services(&own.filters(), true).await?;
    service::explain_unplaced(&services);
    if tasks.is_empty() {
        return Err(CliError::not_found(
            "stack",
            stack,
            format!("nothing found in stack: {stack}"),
        ));
    }
    service::print_tasks(session, tasks, args).await
}

async fn services(session: &Session, stack: &str, args: &ListArgs) -> Result {
    let filters = Stack::checked(stack)?.select(opts::filters(&args.filter));
    let services = service::list(session, args, &filters).await?;
    if services.is_empty() {
        warn_empty(session, stack).await;
        return Ok(());
    }
    service::print_list(session, args, &services)
}

/// Removes a stack without its volumes, and waits for its tasks to end.
pub(crate) async fn remove_and_wait(session: &Session, stack: &str) -> Result {
    let args = RemoveArgs {
        detach: Some(false),
        volumes: false,
        consent: RemovalConsent::default(),
        stacks: vec![stack.to_owned()],
    };
    rm(session, &args).await
}

async fn rm(session: &Session, args: &RemoveArgs) -> Result {
    for stack in &args.stacks {
        Stack::checked(stack)?;
    }

    if args.volumes {
        return Box::pin(rm_with_data(session, args)).await;
    }

    // The leader would refuse only that service, after the others were removed.
    for stack in &args.stacks {
        let cx = session.engine().for_stack(stack);
        // The removal explains a missing stack or swarm as Docker does.
        let databases = Box::pin(remove::databases(&cx, stack))
            .await
            .unwrap_or_default();
        if !databases.is_empty() && !shoal_project::run::expiry::is_fork(&cx, stack).await {
            args.consent.settle(&databases)?;
            remove::give_up(&cx, stack, &databases).await?;
        }
    }

    let mut empty = Vec::new();
    let result = Box::pin(remove::objects::run(
        &session.engine(),
        &args.stacks,
        args.detach == Some(false),
        &mut empty,
    ))
    .await;
    for stack in empty {
        warn_empty(session, stack).await;
    }
    result
}

/// Asks about all stacks before it removes the first.
async fn rm_with_data(session: &Session, args: &RemoveArgs) -> Result {
    let mut accepted = args.consent.accept.clone();
    for stack in args
        .stacks
        .iter()
        .filter(|_| !args.consent.confirmation.yes)
    {
        let mut preview = remove::purge::preview(&session.engine(), stack).await?;
        preview
            .lines
            .push("remove its services, variables, logs and images".to_owned());
        session.show_plan(stack, &preview.lines)?;
        accepted.extend(args.consent.ask(stack, &preview.hazards)?);
    }

    let mut errors = Vec::new();
    for stack in &args.stacks {
        errors.extend(Box::pin(purge(session, stack, &accepted)).await.err());
    }
    CliError::all(errors)
}

/// As in Docker, an empty stack is not an error.
async fn warn_empty(session: &Session, stack: &str) {
    let printed = CliError::not_found("stack", stack, format!("Nothing found in stack: {stack}"));
    output::note(suggest::with_names(&session.api, printed).await.to_string());
}

/// Removes a stack with its data.
pub(crate) async fn purge(session: &Session, stack: &str, accepted: &[String]) -> Result {
    if !remove::purge::run(&session.engine(), stack, accepted).await? {
        warn_empty(session, stack).await;
    }
    Ok(())
}
