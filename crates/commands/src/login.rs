//! `shoal login` and `shoal logout`. Credentials are stored where Docker's client stores them.

use std::io::IsTerminal;

use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use clap::Args;
use shoal_api_types::wire::{RegistryAuth, json};
use shoal_project::model::stack::Stack;

use crate::{
    credentials,
    error::{CliError, Result},
    output::{self, secret},
    session::Session,
};

#[derive(Debug, Clone, Default, Args)]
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

impl LoginArgs {
    pub(crate) fn of(server: String) -> Self {
        Self {
            server: Some(server),
            ..Self::default()
        }
    }
}

/// Reads the credentials, and lets the daemon test them.
async fn authenticate(session: &Session, args: LoginArgs) -> Result<RegistryAuth> {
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
    let identity_token = session.api.login(&auth).await?.identity_token;
    Ok(RegistryAuth {
        identity_token,
        ..auth
    })
}

pub(crate) async fn login(session: &Session, args: LoginArgs) -> Result {
    let auth = authenticate(session, args).await?;
    if let Some(file) = session.config.keep_login(
        &auth.server_address,
        &auth.username,
        &auth.password,
        &auth.identity_token,
    )? {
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

/// `shoal project login`: stores a login in the cluster. Without flags, it is this machine's.
pub(crate) async fn for_project(session: &Session, stack: &str, args: LoginArgs) -> Result {
    let registry = credentials::key(args.server.as_deref()).to_owned();
    let has_flags = args.username.is_some() || args.password.is_some() || args.password_stdin;
    let own = session.config.login(&registry)?.filter(|_| !has_flags);
    let auth = match own.and_then(|login| serde_json::from_value(login).ok()) {
        Some(own) => {
            let auth = RegistryAuth {
                server_address: registry.clone(),
                ..own
            };
            session.api.login(&auth).await?;
            auth
        }
        None => authenticate(session, args).await?,
    };

    let (host, header) = (
        credentials::host(&registry),
        BASE64_URL_SAFE.encode(json::to_bytes(&auth)),
    );
    session.api.store_login(stack, host, &header).await?;
    if session
        .api
        .services(&Stack(stack).filters(), false)
        .await?
        .is_empty()
    {
        output::note(format!("{stack} is not deployed yet"));
    }
    output::line(format!(
        "Stored the login of {stack} for {host}. A build that you start still needs your own shoal login"
    ))
}

pub(crate) async fn logout_project(session: &Session, stack: &str, server: Option<&str>) -> Result {
    let host = credentials::host(credentials::key(server));
    let stored = session.api.follow_status(stack).await?.logins;
    if !stored.iter().any(|other| other == host) {
        return Err(CliError::message(format!(
            "{stack} has no login for {host}: shoal project follow lists its logins"
        )));
    }

    session.api.remove_login(stack, host).await?;
    output::line(format!("Removed the login of {stack} for {host}"))
}
