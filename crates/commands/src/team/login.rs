//! `shoal team login` and `logout`.
//!
//! The user copies a code from the page. Unlike a redirect to a local port, that works over SSH,
//! and unlike a device code, it cannot approve a login that someone else has started.

use std::io::{self, IsTerminal as _};

use clap::Args;
use shoal_api_types::{
    client::{Client, Endpoint},
    wire::AccessToken,
};
use shoal_project::text::human;

use super::host_name;
use crate::{
    error::{CliError, Result},
    input_files, output,
    remote::{Context, Store, parse_list},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// Name of the context to create (default: HOST)
    #[arg(long, value_name = "string")]
    name: Option<String>,
    /// The default is the host of the current context's login
    #[arg(value_name = "HOST")]
    page: Option<String>,
}

const DESCRIPTION: &str = "Login at ";

/// Reads one line from a prompt that hides it, or else from standard input.
pub(super) fn read_secret(noun: &str) -> Result<String> {
    let text = if io::stdin().is_terminal() {
        output::secret::ask(&format!("{}: ", human::capitalized(noun)))?
    } else {
        input_files::read("-")?
    };
    match text.trim() {
        "" => Err(CliError::message(format!(
            "expected the {noun} on standard input"
        ))),
        text => Ok(text.to_owned()),
    }
}

pub(super) async fn login(session: &Session, args: LoginArgs) -> Result {
    let store = Store::new(&session.config)?;
    let (host, name) = if let Some(host) = args.page.as_deref().map(host_name) {
        (host.clone(), host)
    } else {
        let current = store.load(&session.context).ok().flatten();
        let host = current
            .as_ref()
            .and_then(|own| own.description().strip_prefix(DESCRIPTION));
        let host = host.ok_or_else(|| {
            CliError::message(
                "pass the host name of the web page, as in: shoal team login shoal.example.com",
            )
        })?;
        (host.to_owned(), session.context.clone())
    };
    let name = args.name.unwrap_or(name);
    if store.load(&name)?.is_some() && store.login(&name)?.is_none() {
        return Err(CliError::message(format!(
            "the context {name} exists, and is no login: choose another --name"
        )));
    }

    output::note(format!(
        "Open this page, and paste its code here:\n  https://{host}/ui/cli"
    ));
    let code = read_secret("code")?;
    let parts = code
        .split_once('@')
        .and_then(|(token, addresses)| Some((token.parse::<AccessToken>().ok()?, addresses)));
    let (token, addresses) =
        parts.ok_or_else(|| CliError::message("this is not a complete code: copy it again"))?;

    let api = Client::new(Endpoint::Token(
        parse_list(addresses)?.join(","),
        Box::new(token.clone()),
    ));
    let caller = api.whoami().await?;
    let mut context = Context::new(&name, addresses.to_owned(), Vec::new())?;
    context.set_description(format!("{DESCRIPTION}{host}"));
    store.save_login(&name, &token)?;
    store.save(&context)?;
    store.set_current(&name)?;

    for variable in [
        "SHOAL_HOST",
        "SHOAL_CONTEXT",
        "SHOAL_TOKEN",
        "DOCKER_HOST",
        "DOCKER_CONTEXT",
    ] {
        if crate::config::variable(variable).is_some_and(|value| value != name) {
            output::note(format!(
                "WARNING: {variable} overrides this login: unset it"
            ));
        }
    }
    output::line(format!(
        "Signed in as {} until {}. The current context is {name}",
        caller.name,
        caller
            .expires_at
            .unwrap_or_default()
            .to_jiff()
            .unwrap_or_default()
            .strftime("%F %T UTC")
    ))
}

/// The context stays selected, so that the next command cannot reach another cluster by mistake.
pub(super) async fn logout(session: &Session) -> Result {
    match session.api.end_login().await {
        Err(error) if error.status() != Some(401) => Err(error.into()),
        _ => output::line("Signed out"),
    }
}
