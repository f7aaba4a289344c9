//! `shoal context …`: manages named daemon addresses. No command here contacts a daemon.

use clap::{Args, Subcommand};
use serde_json::json;

use crate::{
    config::{Config, write_private},
    error::{CliError, Result},
    input_files, inspect,
    opts::{ObjectFormat, TableFormat, csv},
    output::{self, Columns, Row, table},
    remote::{Context, DEFAULT, Store, Target, default_host},
};

#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Create a context
    Create(ContextArgs),
    /// Display detailed information on one or more contexts
    Inspect {
        #[command(flatten)]
        format: ObjectFormat,
        #[arg(value_name = "CONTEXT")]
        names: Vec<String>,
    },
    /// List contexts
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        format: TableFormat,
        /// Only show context names
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove one or more contexts
    #[command(visible_alias = "remove")]
    Rm {
        /// Force the removal of a context in use
        #[arg(short, long)]
        force: bool,
        #[arg(required = true, value_name = "CONTEXT")]
        names: Vec<String>,
    },
    /// Print the name of the current context
    Show,
    /// Update a context
    Update(ContextArgs),
    /// Set Shoal's current context
    Use {
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ContextArgs {
    /// Description of the context
    #[arg(long, value_name = "string")]
    description: Option<String>,
    /// Daemon endpoint: host=ADDRESS[,ca=FILE,cert=FILE,key=FILE]
    #[arg(long, value_name = "string")]
    docker: Option<String>,
    /// SSH address of a manager to use if the host is unreachable or not a manager; replaces the list, and "" clears it
    #[arg(long, value_name = "list")]
    fallback: Vec<String>,
    #[arg(value_name = "CONTEXT")]
    name: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.clientContextContext",
    titles: &[
        ("Name", "NAME"),
        // Empty, so that the header gets no asterisk.
        ("Current", ""),
        ("Description", "DESCRIPTION"),
        ("DockerEndpoint", "ENDPOINT"),
        ("Fallbacks", "FALLBACKS"),
    ],
    table: "{{.Name}}{{if .Current}} *{{end}}\t{{.Description}}\t{{.DockerEndpoint}}\t{{.Fallbacks}}",
};

pub(crate) fn run(config: &Config, target: &Target<'_>, command: ContextCommand) -> Result {
    let store = Store::new(config)?;
    let current = target.context_name(config)?;
    match command {
        ContextCommand::Create(args) => {
            if store.load(&args.name)?.is_some() {
                return Err(CliError::message(format!(
                    "context {:?} already exists. Change it with: shoal context update",
                    args.name
                )));
            }
            save(&store, None, args)
        }
        ContextCommand::Update(args) => save(&store, Some(store.get(&args.name)?), args),
        ContextCommand::Inspect { format, mut names } => {
            if names.is_empty() {
                names.push(current);
            }
            let mut documents = Vec::new();
            for name in &names {
                documents.push(json!(find(&store, name)?).to_string());
            }
            inspect::print_local(&documents, &format)
        }
        ContextCommand::Ls { format, quiet } => {
            let mut contexts = store.list()?;
            contexts.insert(0, find(&store, DEFAULT)?);
            let rows: Vec<Row> = contexts.iter().map(|c| row(c, &current)).collect();
            let format = if quiet { "{{.Name}}" } else { &*format };
            table::print(format, quiet, &COLUMNS, &rows)
        }
        ContextCommand::Rm { force, names } => {
            let removed = names.iter().map(|name| remove(&store, name, force));
            CliError::all(removed.filter_map(Result::err).collect())
        }
        ContextCommand::Show => output::line(current),
        ContextCommand::Use { name } => {
            find(&store, &name)?;
            store.set_current(&name)?;
            if target.context_name(config)? != name {
                output::note(
                    "WARNING: SHOAL_HOST, SHOAL_CONTEXT, DOCKER_HOST or DOCKER_CONTEXT overrides the current context",
                );
            }
            output::line(name)
        }
    }
}

fn find(store: &Store, name: &str) -> Result<Context> {
    if name != DEFAULT {
        return store.get(name);
    }
    let mut context = Context::new(DEFAULT, default_host(), Vec::new())?;
    context.set_description("SHOAL_HOST, DOCKER_HOST or the local socket".to_owned());
    Ok(context)
}

fn row(context: &Context, current: &str) -> Row {
    Row::default()
        .with("Name", &context.name)
        .with_value("Current", context.name == current)
        .with("Description", context.description())
        .with("DockerEndpoint", context.host())
        .with("Fallbacks", context.fallbacks().join(","))
}

/// Creates a context, or updates `existing`. Nothing is written until all flags and files have been read.
fn save(store: &Store, existing: Option<Context>, args: ContextArgs) -> Result {
    let paths = store.tls_files(&args.name);
    let mut host = existing.as_ref().map(|context| context.host().to_owned());
    let mut files = Vec::new();
    let fields = args.docker.as_deref().map(csv::fields).transpose()?;
    for field in fields.iter().flatten() {
        let (key, value) = field.split_once('=').unwrap_or_default();
        let path = match key {
            "host" => {
                host = Some(value.to_owned());
                continue;
            }
            "ca" => &paths.ca,
            "cert" => &paths.cert,
            "key" => &paths.key,
            _ => return Err(invalid_endpoint()),
        };
        files.push((path, input_files::read(value)?));
    }
    let host = host.ok_or_else(invalid_endpoint)?;
    let mut fallbacks = match &existing {
        Some(context) if args.fallback.is_empty() => context.fallbacks().to_vec(),
        _ => args.fallback,
    };
    fallbacks.retain(|fallback| !fallback.is_empty());
    let mut context = match existing {
        Some(mut context) => context.set_hosts(host, fallbacks).map(|()| context)?,
        None => Context::new(&args.name, host, fallbacks)?,
    };
    if let Some(description) = args.description {
        context.set_description(description);
    }
    store.save(&context)?;
    if fields.is_some() {
        store.forget_managers(&args.name)?;
        store.remove_tls_files(&args.name)?;
    }
    for (path, content) in files {
        write_private(path, content.as_bytes())?;
    }
    output::line(args.name)
}

fn invalid_endpoint() -> CliError {
    CliError::message(
        "--docker must be host=ADDRESS[,ca=FILE,cert=FILE,key=FILE], for example: --docker host=ssh://root@server",
    )
}

fn remove(store: &Store, name: &str, force: bool) -> Result {
    if name == DEFAULT {
        return Err(CliError::message("the default context cannot be removed"));
    }
    if !force {
        store.get(name)?;
    }
    if store.current()?.as_deref() == Some(name) {
        if !force {
            return Err(CliError::message(format!(
                "context {name:?} is in use. Select another one first, or add --force"
            )));
        }
        store.set_current(DEFAULT)?;
    }
    store.remove(name)?;
    output::line(name)
}
