//! `shoal port`, `top` and `diff`: what a container shows of itself.

use clap::Args;
use serde_json::Value;

use super::find;
use crate::{
    api::Request,
    error::{CliError, Result},
    json::text,
    output::{self, human, tabs},
    session::Session,
};

#[derive(Debug, Args)]
pub(crate) struct PortArgs {
    #[arg(hide = true, value_name = "CONTAINER")]
    container: String,
    #[arg(hide = true, value_name = "PRIVATE_PORT[/PROTO]")]
    port: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    #[arg(hide = true, value_name = "CONTAINER")]
    container: String,
    /// What follows the container is for ps.
    #[arg(hide = true, value_name = "ps OPTIONS", num_args = 0..)]
    options: Vec<String>,
}

pub(super) async fn port(session: &Session, args: &PortArgs) -> Result {
    let container = find::inspect(&session.api, &args.container).await?;
    let ports = &container["NetworkSettings"]["Ports"];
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
            let bindings = &ports[format!("{number}/{protocol}")];
            if bindings.is_null() {
                return Err(CliError::message(format!(
                    "Error: No public port '{port}' published for {}",
                    args.container
                )));
            }
            addresses(bindings)
        }
    };
    lines.sort_by(|a, b| human::natural(a, b));
    if lines.is_empty() {
        return Ok(());
    }
    output::line(lines.join("\n"))
}

fn every_port(ports: &Value) -> Vec<String> {
    let ports = ports.as_object().into_iter().flatten();
    let lines = ports.flat_map(|(port, bindings)| {
        let addresses = addresses(bindings).into_iter();
        addresses.map(move |address| format!("{port} -> {address}"))
    });
    lines.collect()
}

/// Where the host listens: `0.0.0.0:80`, `[::]:80`.
fn addresses(bindings: &Value) -> Vec<String> {
    let bindings = bindings.as_array().into_iter().flatten();
    let shown = bindings.map(|binding| {
        let (ip, port) = (text(binding, "/HostIp"), text(binding, "/HostPort"));
        if ip.contains(':') {
            format!("[{ip}]:{port}")
        } else {
            format!("{ip}:{port}")
        }
    });
    shown.collect()
}

pub(super) async fn top(session: &Session, args: &TopArgs) -> Result {
    let options = args.options.join(" ");
    let listed = find::or_task(&session.api, &args.container, async |container| {
        let request = Request::get(&["containers", container, "top"]);
        session
            .api
            .json(request.query("ps_args", options.as_str()))
            .await
    })
    .await?;
    let processes = listed["Processes"].as_array().into_iter().flatten();
    let mut page = String::new();
    for row in std::iter::once(&listed["Titles"]).chain(processes) {
        let cells = row.as_array().into_iter().flatten();
        let cells: Vec<&str> = cells.filter_map(Value::as_str).collect();
        page.push_str(&cells.join("\t"));
        page.push('\n');
    }
    if output::is_terminal() {
        return output::write(&*output::printable::lines(&tabs::align_with(&page, 0, 2)));
    }
    output::write(tabs::align_with(&page, 20, 3))
}

/// A line for each path that differs from the image: changed, added or deleted.
pub(super) async fn diff(session: &Session, container: &str) -> Result {
    let changes = find::or_task(&session.api, container, async |container| {
        let request = Request::get(&["containers", container, "changes"]);
        session.api.list(request).await
    })
    .await?;
    let lines = changes.iter().map(|change| {
        let kind = change["Kind"]
            .as_u64()
            .and_then(|kind| ["C", "A", "D"].get(usize::try_from(kind).ok()?));
        format!("{} {}\n", kind.unwrap_or(&""), text(change, "/Path"))
    });
    output::write(lines.collect::<String>())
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
            every_port(&ports),
            ["80/tcp -> 0.0.0.0:8080", "80/tcp -> [::]:8080"]
        );
    }
}
