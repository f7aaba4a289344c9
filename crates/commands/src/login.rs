//! `shoal login` and `shoal logout`. Credentials are stored where Docker's client stores them.

use std::io::IsTerminal;

use clap::Args;
use shoal_api_types::wire::RegistryAuth;

use crate::{
    credentials,
    error::{CliError, Result},
    output::{self, secret},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// Password or Personal Access Token (PAT)
    #[arg(short, long, value_name = "string")]
    password: Option<String>,
    /// Read the password or personal access token (PAT) from STDIN
    #[arg(long)]
    password_stdin: bool,
    /// Username
    #[arg(short, long, value_name = "string")]
    username: Option<String>,
    #[arg(value_name = "SERVER")]
    server: Option<String>,
}

pub(crate) async fn login(session: &Session, args: LoginArgs) -> Result {
    let registry = credentials::key(args.server.as_deref());
    if args.password.is_some() {
        output::note("WARNING! Using --password via the CLI is insecure. Use --password-stdin.");
    }
    let (username, password) = match (args.username, args.password, args.password_stdin) {
        (_, Some(_), true) => {
            return Err(CliError::message(
                "--password and --password-stdin are mutually exclusive",
            ));
        }
        (None, _, true) => {
            return Err(CliError::message(
                "Must provide --username with --password-stdin",
            ));
        }
        (Some(username), None, true) => {
            let password = crate::input_files::read("-")?;
            (username, password.trim_end_matches(['\r', '\n']).to_owned())
        }
        (Some(username), Some(password), false) => (username, password),
        (username, password, false) => {
            if !std::io::stdin().is_terminal() {
                return Err(CliError::message(
                    "cannot prompt for a username and password without a terminal; use --username \
                     and --password-stdin",
                ));
            }
            let username = username.map_or_else(|| output::ask("Username: "), Ok)?;
            let password = password.map_or_else(|| secret::ask("Password: "), Ok)?;
            (username, password)
        }
    };
    if username.is_empty() || password.is_empty() {
        return Err(CliError::message("a username and a password are required"));
    }
    let auth = RegistryAuth {
        username,
        password,
        server_address: registry.to_owned(),
        ..RegistryAuth::default()
    };
    // Some registries return a token that replaces the password.
    let token = session.api.login(&auth).await?.identity_token;
    if let Some(file) =
        session
            .config
            .keep_login(registry, &auth.username, &auth.password, &token)?
    {
        output::note(format!(
            "\nWARNING! Your credentials are stored unencrypted in '{}'.",
            file.display()
        ));
    }
    output::line("Login Succeeded")
}

pub(crate) fn logout(session: &Session, server: Option<&str>) -> Result {
    let registry = credentials::key(server);
    if session.config.forget_login(registry)? {
        output::line(format!("Removing login credentials for {registry}"))
    } else {
        output::line(format!("Not logged in to {registry}"))
    }
}
