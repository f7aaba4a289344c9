//! `shoal login` and `shoal logout`: what registries are told is kept where Docker's client keeps it.

use std::io::IsTerminal;

use clap::Args;
use serde_json::json;

use crate::{
    api::Request,
    credentials,
    error::{CliError, Result},
    json::text,
    output::{self, secret},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// Password or Personal Access Token (PAT)
    #[arg(short, long, value_name = "string")]
    password: Option<String>,
    /// Take the Password or Personal Access Token (PAT) from stdin
    #[arg(long)]
    password_stdin: bool,
    /// Username
    #[arg(short, long, value_name = "string")]
    username: Option<String>,
    #[arg(hide = true, value_name = "SERVER")]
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
                    "cannot ask for a username and a password without a terminal; give --username \
                     and --password-stdin",
                ));
            }
            let username = username.map_or_else(|| output::ask("Username: "), Ok)?;
            let password = password.map_or_else(|| secret::ask("Password: "), Ok)?;
            (username, password)
        }
    };
    if username.is_empty() || password.is_empty() {
        return Err(CliError::message("username and password are needed"));
    }
    let tried = json!({
        "username": username,
        "password": password,
        "serveraddress": registry,
    });
    let answer = session
        .api
        .json(Request::post(&["auth"]).json(&tried))
        .await?;
    // Some registries give a token to be used instead of the password.
    let token = text(&answer, "/IdentityToken");
    let kept = session
        .config
        .keep_login(registry, &username, &password, token)?;
    if let Some(file) = kept {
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
