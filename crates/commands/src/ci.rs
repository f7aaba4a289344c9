//! `shoal ci`: opens the managers' port for tokens, and prints what a CI job needs.

use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::{join_all, try_join};
use shoal_api_types::{
    client::{Client, Endpoint},
    wire::{AccessToken, ApiAccess, ApiListener},
};
use shoal_project::{run::wait::Wait, text::human};
use tokio::time::timeout;

use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
    project::hints::stack_here,
    session::Session,
    token,
};

const DEFAULT_PORT: u16 = 2376;
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub(crate) enum CiCommand {
    /// Close the port that "ci enable" has opened; the tokens are kept
    Disable,
    /// Open the managers' port for tokens, and print an address and a deploy token
    Enable(EnableArgs),
    /// Show where the managers accept tokens
    Status,
}

#[derive(Debug, Args)]
pub(crate) struct EnableArgs {
    #[command(flatten)]
    limits: token::Limits,
    /// Name of the token (default "ci-STACK")
    #[arg(long, value_name = "string")]
    name: Option<String>,
    /// Only open the port
    #[arg(long, conflicts_with_all = ["allow", "expires", "name", "stack", "stack_expires"])]
    no_token: bool,
    /// TCP port on every manager (default: the current port, or 2376)
    #[arg(long, value_name = "int", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
}

pub(crate) async fn run(session: &Session, command: CiCommand) -> Result {
    let api = &session.api;
    match command {
        CiCommand::Enable(args) => enable(api, args).await,
        CiCommand::Disable => {
            let managers = set_port(api, 0).await?.managers;
            let open = managers.iter().filter(|own| own.configured_port != 0).map(|own| {
                CliError::message(format!(
                    "{} still accepts tokens on port {}: remove api-addr from its daemon.json, and restart its daemon",
                    own.hostname, own.configured_port
                ))
            });
            CliError::all(open.collect())?;
            output::line("CI access is disabled. To revoke its tokens too, see: shoal token ls")
        }
        CiCommand::Status => {
            let access = api.api_access().await?;
            output::line(match access.port {
                0 => "CI access is disabled".to_owned(),
                port => format!("CI access is enabled on port {port}"),
            })?;
            access
                .managers
                .iter()
                .try_for_each(|own| output::line(format!("  {}: {}", own.hostname, describe(own))))
        }
    }
}

fn describe(manager: &ApiListener) -> String {
    let url = |port: u16| format!("tcp://{}", human::host_port(&manager.addr, port));
    match (manager.port, manager.configured_port) {
        _ if manager.is_down => "down".to_owned(),
        _ if !manager.error.is_empty() => manager.error.clone(),
        (0, 0) => "closed".to_owned(),
        (0, port) => format!("api-addr has opened port {port}"),
        (port, _) => url(port),
    }
}

async fn enable(api: &Client, mut args: EnableArgs) -> Result {
    if !args.no_token && args.limits.stack.is_empty() {
        args.limits.stack.push(stack_here().ok_or_else(|| {
            CliError::message("the token needs a stack: run this in the project's directory, or pass --stack NAME")
        })?);
    }
    let read = try_join(api.api_access().into_future(), api.tokens().into_future());
    let (before, tokens) = read.await?;
    let connected = api.info().await?.swarm.node_addr;
    let port = args.port.unwrap_or(if before.port == 0 {
        DEFAULT_PORT
    } else {
        before.port
    });

    // The token comes first, so that wrong flags open no port.
    let mut created = None;
    if !args.limits.stack.is_empty() {
        let stack = args.limits.stack.join(", ");
        let taken: Vec<&str> = tokens.iter().map(|token| token.name.as_str()).collect();
        let name = args.name.unwrap_or_else(|| free_name(&stack, &taken));
        let text = token::create(api, name.clone(), "deploy".to_owned(), args.limits).await?;
        created = Some((name, stack, text));
    }

    let access = match set_port(api, port).await {
        Ok(access) => access,
        Err(error) => {
            // The first error matters more than a failure to undo.
            let _ = api.set_api_port(before.port).await;
            if let Some((name, ..)) = &created {
                let _ = api.remove_token(name).await;
            }
            return Err(error);
        }
    };

    let addresses = addresses(&api.endpoint().to_string(), &connected, &access);
    let mut address = addresses.first();
    if let Some((name, stack, text)) = &created {
        let answers = join_all(addresses.iter().map(|address| answers(address, text))).await;
        match answers.iter().position(|has_answered| *has_answered) {
            Some(index) => address = addresses.get(index),
            None => output::note(format!(
                "WARNING: the managers listen on port {port}, but this machine cannot reach it. Open {port}/tcp for the CI system in your firewalls"
            )),
        }
        output::note(format!(
            "Created the token {name}, which deploys {stack} with shoal deploy --yes. Store these as secrets of the CI job; the token cannot be shown again:"
        ));
    }

    let address = address.ok_or_else(|| CliError::message("no manager is up"))?;
    // The first address may be another name of the connected manager.
    let others = access.managers.iter().filter(|own| own.addr != connected);
    let others = others.map(|own| human::host_port(&own.addr, access.port));
    let all = [address.clone()]
        .into_iter()
        .chain(others.filter(|own| own != address));
    let all: Vec<_> = all.map(|own| format!("tcp://{own}")).collect();
    output::line(format!("SHOAL_HOST={}", all.join(",")))?;
    created.map_or(Ok(()), |(.., text)| {
        output::line(format!("SHOAL_TOKEN={text}"))
    })
}

/// Stores the port, and waits until every manager that is up has acted on it.
async fn set_port(api: &Client, port: u16) -> Result<ApiAccess> {
    api.set_api_port(port).await?;

    Wait::within(&Terminal, SETTLE_TIMEOUT)
        .until(async |is_late| {
            let access = api.api_access().await?;
            let mut up = access.managers.iter().filter(|own| !own.is_down);
            let Some(late) = up.find(|own| own.port != port || !own.error.is_empty()) else {
                for own in access.managers.iter().filter(|own| own.is_down) {
                    output::note(format!(
                        "WARNING: {} is down, and follows when it returns",
                        own.hostname
                    ));
                }
                return Ok(Some(access));
            };

            let ApiListener {
                hostname, error, ..
            } = late;
            if late.port == port {
                return Err(CliError::message(format!(
                    "{hostname} {error}\nChoose another port with --port"
                )));
            }
            if is_late {
                return Err(CliError::message(format!(
                    "{hostname} has not applied the setting: check it with shoal ci status"
                )));
            }
            Ok(None)
        })
        .await
}

fn free_name(stack: &str, taken: &[&str]) -> String {
    let words = stack
        .split(|c: char| !c.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let base = format!("ci-{:.50}", words.collect::<Vec<_>>().join("-"));
    let base = base.trim_end_matches('-');

    let (mut name, mut number) = (base.to_owned(), 1);
    while taken.iter().any(|other| other.eq_ignore_ascii_case(&name)) {
        number += 1;
        name = format!("{base}-{number}");
    }
    name
}

/// Returns the addresses that a job might use. The host of `endpoint` comes first, because the
/// managers' own addresses are often private. The `connected` manager follows, because it has the
/// images that the user has built or loaded.
fn addresses(endpoint: &str, connected: &str, access: &ApiAccess) -> Vec<String> {
    let uri = endpoint.parse::<http::Uri>().ok();
    let own = uri
        .as_ref()
        .and_then(http::Uri::host)
        .map(|host| host.trim_matches(['[', ']']));
    let mut up: Vec<_> = access.managers.iter().filter(|own| !own.is_down).collect();
    up.sort_by_key(|manager| manager.addr != connected);

    let mut hosts: Vec<&str> = own
        .into_iter()
        .chain(up.iter().map(|manager| manager.addr.as_str()))
        .collect();
    hosts.sort_by_key(|host| matches!(*host, "" | "localhost" | "127.0.0.1" | "::1"));
    hosts
        .iter()
        .map(|host| human::host_port(host, access.port))
        .collect()
}

/// The token is sent only to a server that has a certificate of its cluster.
async fn answers(address: &str, token: &str) -> bool {
    let Ok(token) = token.parse::<AccessToken>() else {
        return false;
    };
    let api = Client::new(Endpoint::Token(address.to_owned(), Box::new(token)));
    matches!(timeout(PROBE_TIMEOUT, api.whoami()).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_name_is_valid_and_unused() {
        assert_eq!(free_name("pr-*", &[]), "ci-pr");
        assert_eq!(free_name("*", &[]), "ci");
        assert_eq!(free_name("shop", &["CI-shop", "ci-shop-2"]), "ci-shop-3");
    }

    #[test]
    fn the_host_of_the_connection_is_preferred() {
        let manager = ApiListener {
            addr: "10.0.0.1".to_owned(),
            ..ApiListener::default()
        };
        let access = ApiAccess {
            port: 2376,
            managers: vec![
                ApiListener {
                    addr: "10.0.0.2".to_owned(),
                    ..manager.clone()
                },
                manager,
            ],
        };
        for (endpoint, expected) in [
            ("ssh://root@one.example:22", "one.example:2376"),
            ("ssh://[2001:db8::1]", "[2001:db8::1]:2376"),
            ("ssh://localhost", "10.0.0.1:2376"),
            ("unix:///run/shoal.sock", "10.0.0.1:2376"),
        ] {
            assert_eq!(addresses(endpoint, "10.0.0.1", &access)[0], expected);
        }
    }
}
