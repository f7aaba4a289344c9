//! `shoal port`, `shoal top` and `shoal diff`.

use std::collections::BTreeMap;

use clap::Args;
use shoal_api_types::wire::PortBinding;
use shoal_project::text::{human, printable, tabs};

use super::find;
use crate::{
    error::{CliError, Result, usage},
    output,
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct PortArgs {
    #[arg(value_name = "CONTAINER")]
    container: String,
    #[arg(value_name = "PRIVATE_PORT[/PROTO]")]
    port: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    #[arg(value_name = "CONTAINER")]
    pub(crate) container: Option<String>,
    /// The arguments after the container are passed to ps.
    #[arg(value_name = "ps OPTIONS", num_args = 0..)]
    options: Vec<String>,
}

pub(super) async fn port(session: &Session, args: &PortArgs) -> Result {
    let container = find::inspect(&session.api, &args.container).await?;
    let ports = &container.network_settings.ports;
    let mut lines = match &args.port {
        None => every_port(ports),
        Some(port) => {
            let (number, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
            if number.parse::<u16>().is_err() {
                return Err(CliError::message(format!(
                    "Error: invalid port ({number}): strconv.ParseUint: parsing {number:?}: invalid syntax"
                )));
            }
            let protocol = if protocol.is_empty() { "tcp" } else { protocol };
            let Some(Some(bindings)) = ports.get(&format!("{number}/{protocol}")) else {
                return Err(CliError::message(format!(
                    "Error: No public port '{port}' published for {}",
                    args.container
                )));
            };
            bindings.iter().map(address).collect()
        }
    };
    lines.sort_by(|a, b| human::natural(a, b));
    if lines.is_empty() {
        return Ok(());
    }
    output::line(lines.join("\n"))
}

fn every_port(ports: &BTreeMap<String, Option<Vec<PortBinding>>>) -> Vec<String> {
    let lines = ports.iter().flat_map(|(port, bindings)| {
        let bindings = bindings.iter().flatten();
        bindings.map(move |binding| format!("{port} -> {}", address(binding)))
    });
    lines.collect()
}

fn address(binding: &PortBinding) -> String {
    human::host_port(&binding.host_ip, &binding.host_port)
}

pub(super) async fn top(session: &Session, args: &TopArgs) -> Result {
    let (api, options) = (&session.api, args.options.join(" "));
    let Some(container) = &args.container else {
        return Err(usage(
            "name a container, or run shoal top for an overview of the swarm".to_owned(),
        ));
    };
    let listed = find::or_task(api, container, |container| {
        api.container_processes(container, &options)
    })
    .await?;
    let mut page = String::new();
    for cells in std::iter::once(&listed.titles).chain(&listed.processes) {
        page.push_str(&cells.join("\t"));
        page.push('\n');
    }
    if output::is_terminal() {
        return output::write(&*printable::lines(&tabs::align_with(&page, 0, 2)));
    }
    output::write(tabs::align_with(&page, 20, 3))
}

/// Prints each path that differs from the image: changed, added or deleted.
pub(super) async fn diff(session: &Session, container: &str) -> Result {
    let api = &session.api;
    let changes =
        find::or_task(api, container, |container| api.container_changes(container)).await?;
    let mut lines = String::new();
    for change in changes {
        let kind = ["C", "A", "D"].get(usize::from(change.kind)).unwrap_or(&"");
        lines.push_str(&format!("{kind} {}\n", change.path));
    }
    output::write(lines)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_name_the_address_of_the_host() {
        let ports = json!({
            "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}],
            "81/tcp": null,
        });
        assert_eq!(
            every_port(&crate::json::typed(ports)),
            ["80/tcp -> 0.0.0.0:8080", "80/tcp -> [::]:8080"]
        );
    }
}
