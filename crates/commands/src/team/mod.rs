//! `shoal team`: the web page's host name, and its users.

mod login;
mod members;
mod setup;

use clap::Subcommand;
use shoal_api_types::client::ClientError;

use crate::{
    error::{CliError, Result},
    opts::TableFormat,
    output,
    session::Session,
    token,
};

#[derive(Debug, Subcommand)]
pub(crate) enum TeamCommand {
    /// Let an email address, or a group of the provider, sign in
    Add(members::AddArgs),
    /// Stop serving the web page at its host name, and end all logins
    Disable,
    /// Serve the web page at a host name, with a certificate
    Enable(setup::EnableArgs),
    /// Sign in with a browser, and use that login for later commands
    Login(login::LoginArgs),
    /// End the login of the current context
    Logout,
    /// List the members, and the people whom groups have admitted
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        format: TableFormat,
        /// Only display names
        #[arg(short, long)]
        quiet: bool,
    },
    /// Set the OpenID Connect provider; reads the client secret from stdin or a prompt
    Provider(setup::ProviderArgs),
    /// Remove colleagues, end their logins and shells, and list what they may still hold
    #[command(visible_alias = "remove")]
    Rm {
        /// Show the effects, and change nothing
        #[arg(long, alias = "dry-run")]
        plan: bool,
        /// An email address, group:NAME, or the name of a token
        #[arg(required = true, value_name = "MEMBER")]
        names: Vec<String>,
    },
    /// Show the page's address and the provider
    Status,
}

pub(crate) async fn run(session: &Session, command: TeamCommand) -> Result {
    let api = &session.api;
    match command {
        TeamCommand::Add(args) => members::add(api, args).await,
        TeamCommand::Disable => {
            api.remove_page().await.map_err(explain)?;
            output::line(
                "The page has no host name, and all logins have ended. The members and the provider are kept",
            )
        }
        TeamCommand::Enable(args) => Box::pin(setup::enable(session, args)).await,
        TeamCommand::Login(args) => login::login(session, args).await,
        TeamCommand::Logout => login::logout(session).await,
        TeamCommand::Ls { format, quiet } => members::list(api, &format, quiet).await,
        TeamCommand::Provider(args) => setup::provider(api, args).await,
        TeamCommand::Rm { plan, names } => members::remove(api, &names, plan).await,
        TeamCommand::Status => setup::status(api).await,
    }
}

fn explain(error: ClientError) -> CliError {
    token::without_field(error).into()
}

/// Accepts the page's URL in place of its host name.
fn host_name(text: &str) -> String {
    let host = text
        .strip_prefix("https://")
        .unwrap_or(text)
        .trim_end_matches('/');
    host.strip_suffix("/ui")
        .unwrap_or(host)
        .trim_end_matches('.')
        .to_ascii_lowercase()
}
