//! `shoal forge`: the cluster's connections to GitHub, GitLab and Gitea.

use clap::{ArgGroup, Args, Subcommand};
use shoal_api_types::wire::{Forge, ForgeSpec};
use shoal_project::text::printable;
use shoal_types::object::Sensitive;

use crate::{
    error::{CliError, Result},
    input_files,
    opts::TableFormat,
    output::{self, Columns, Row, table},
    session::Session,
};

#[derive(Debug, Subcommand)]
pub(crate) enum ForgeCommand {
    /// Connect a forge, or replace its token
    #[command(visible_alias = "create")]
    Add(AddArgs),
    /// List the connected forges
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        format: TableFormat,
        /// Only display addresses
        #[arg(short, long)]
        quiet: bool,
    },
    /// Delete the tokens of one or more forges
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(value_name = "URL", required = true)]
        urls: Vec<String>,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("secret").required(true)))]
pub(crate) struct AddArgs {
    /// Permit an http:// address, to which the token is sent unencrypted
    #[arg(long)]
    insecure: bool,
    /// "github", "gitlab", "gitea" or "forgejo" (default: ask the server)
    #[arg(long, value_name = "string")]
    kind: Option<String>,
    /// Read the access token from this file
    #[arg(long, value_name = "path", group = "secret")]
    token_file: Option<String>,
    /// Read the access token from stdin
    #[arg(long, group = "secret")]
    token_stdin: bool,
    /// The forge's web address, such as github.com
    #[arg(value_name = "URL")]
    url: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.forgeContext",
    titles: &[
        ("Name", "URL"),
        ("Kind", "KIND"),
        ("Account", "ACCOUNT"),
        ("Projects", "PROJECTS"),
    ],
    table: "{{.Name}}\t{{.Kind}}\t{{.Account}}\t{{.Projects}}",
};

pub(crate) async fn run(session: &Session, command: ForgeCommand) -> Result {
    let api = &session.api;
    match command {
        ForgeCommand::Add(args) => {
            let token = input_files::read(args.token_file.as_deref().unwrap_or("-"))?;
            let spec = ForgeSpec {
                url: args.url,
                kind: args.kind.unwrap_or_default(),
                token: Sensitive(token.trim().to_owned()),
                insecure: args.insecure,
            };
            output::line(printable::lines(&describe(&api.add_forge(&spec).await?)))
        }
        ForgeCommand::Ls { format, quiet } => {
            let rows: Vec<Row> = api.forges().await?.iter().map(row).collect();
            table::print(&format, quiet, &COLUMNS, &rows)
        }
        ForgeCommand::Rm { urls } => {
            let mut errors = Vec::new();
            for url in urls {
                match api.remove_forge(&url).await {
                    Ok(()) => output::line(url)?,
                    Err(error) => errors.push(error.into()),
                }
            }
            CliError::all(errors)
        }
    }
}

fn describe(forge: &Forge) -> String {
    let account = match forge.login.as_str() {
        "" => String::new(),
        login => format!(" as {login}"),
    };
    let effect = match forge.projects.join(", ").as_str() {
        "" => "No project follows a repository there yet: run shoal project follow".to_owned(),
        names => format!(
            "These projects wait for the checks of new commits, unless they have --ignore-checks: {names}"
        ),
    };
    format!(
        "Connected to {} ({}){account}\n{effect}",
        forge.url, forge.kind
    )
}

fn row(forge: &Forge) -> Row {
    Row::default()
        .with("Name", &forge.url)
        .with("Kind", &forge.kind)
        .with("Account", &forge.login)
        .with("Projects", forge.projects.join(", "))
}
