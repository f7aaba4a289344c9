//! `service ls`.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::Filters,
    convert::container_options,
    wire::{PortConfig, Service, ServiceMode, ServiceSpec},
};
use shoal_project::{model::reference, text::human};

use super::unplaced::explain_unplaced;
use crate::{
    error::Result,
    opts::{self, ListArgs},
    output::{Columns, Row, table},
    session::Session,
};

const COLUMNS: Columns = Columns {
    kind: "*service.serviceContext",
    titles: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Mode", "MODE"),
        ("Replicas", "REPLICAS"),
        ("Image", "IMAGE"),
        ("Ports", "PORTS"),
    ],
    table: "{{.ID}}\t{{.Name}}\t{{.Mode}}\t{{.Replicas}}\t{{.Image}}\t{{.Ports}}",
};

pub(crate) async fn run(session: &Session, args: &ListArgs) -> Result {
    let services = list(session, args, &opts::filters(&args.filter)).await?;
    print(session, args, &services)
}

/// Returns the services that match `filters`, sorted by name.
pub(crate) async fn list(
    session: &Session,
    args: &ListArgs,
    filters: &Filters,
) -> Result<Vec<Service>> {
    let mut services = session.api.services(filters, !args.quiet).await?;
    services.sort_by(|a, b| human::natural(&a.spec.name, &b.spec.name));
    Ok(services)
}

pub(crate) fn print(session: &Session, args: &ListArgs, services: &[Service]) -> Result {
    let rows: Vec<Row> = services.iter().map(row).collect();
    let format = session
        .config
        .format(&args.format, args.quiet, "servicesFormat");
    table::print(&format, args.quiet, &COLUMNS, &rows)?;
    if args.format.is_empty() {
        explain_unplaced(services);
    }
    Ok(())
}

fn row(service: &Service) -> Row {
    Row::default()
        .with("ID", human::short_id(&service.id))
        .with("Name", &service.spec.name)
        .with("Mode", mode(&service.spec.mode))
        .with("Replicas", replicas(service))
        .with("Image", reference::shown(service.spec.image()))
        .with("Ports", ports_by_address(service))
}

pub(super) fn mode(mode: &ServiceMode) -> &'static str {
    let modes = [
        (mode.global.is_some(), "global"),
        (mode.replicated.is_some(), "replicated"),
        (mode.replicated_job.is_some(), "replicated job"),
        (mode.global_job.is_some(), "global job"),
    ];
    modes
        .iter()
        .find(|(is_set, _)| *is_set)
        .map_or("", |(_, name)| name)
}

fn replicas(service: &Service) -> String {
    let status = service.service_status.clone().unwrap_or_default();
    let (running, desired, completed) = (
        status.running_tasks,
        status.desired_tasks,
        status.completed_tasks,
    );
    let (mode, placement) = (&service.spec.mode, &service.spec.task_template.placement);
    let max = placement
        .as_ref()
        .map_or(0, |placement| placement.max_replicas);
    if mode.is_job() {
        let job = mode.replicated_job.as_ref();
        let total = job.map_or(desired + completed, |job| {
            job.total_completions.unwrap_or(0)
        });
        let failed = match status.failed_tasks {
            0 => String::new(),
            count => format!(", {count} failed"),
        };
        format!("{running}/{desired} ({completed}/{total} completed{failed})")
    } else if let Some(autoscale) = service.autoscale {
        format!(
            "{running}/{desired} (auto {}-{})",
            autoscale.min, autoscale.max
        )
    } else if mode.replicated.is_some() && max > 0 {
        format!("{running}/{desired} (max {max} per node)")
    } else {
        format!("{running}/{desired}")
    }
}

/// Formats the host addresses of a port. `*` stands for all addresses.
pub(crate) fn port_hosts(spec: &ServiceSpec, port: &PortConfig) -> Vec<String> {
    let addresses = container_options::port_addresses(spec, port);
    let hosts = addresses.iter().map(|addr| {
        if addr.is_ipv6() {
            format!("[{addr}]")
        } else {
            addr.to_string()
        }
    });
    hosts
        .chain(addresses.is_empty().then(|| "*".to_owned()))
        .collect()
}

/// Formats the ingress ports of a service, grouped by their host addresses.
fn ports_by_address(service: &Service) -> String {
    let mut groups: BTreeMap<String, Vec<PortConfig>> = BTreeMap::new();
    for port in &service.endpoint.ports {
        for host in port_hosts(&service.spec, port) {
            groups.entry(host).or_default().push(port.clone());
        }
    }

    let mut shown: Vec<String> = groups
        .iter()
        .map(|(host, group)| ports(host, group))
        .collect();
    shown.retain(|text| !text.is_empty());
    shown.join(", ")
}

/// Formats the ingress ports, with consecutive ports joined: `*:80-81->80-81/tcp`.
fn ports(host: &str, ports: &[PortConfig]) -> String {
    /// Consecutive ports, each as the first and the last number.
    struct Run<'a> {
        published: (u32, u32),
        target: (u32, u32),
        protocol: &'a str,
    }
    let ingress = ports.iter().filter(|port| port.publish_mode == "ingress");
    let mut sorted: Vec<&PortConfig> = ingress.collect();
    sorted.sort_by_key(|port| (&port.protocol, port.published_port, port.target_port));
    let mut runs: Vec<Run<'_>> = Vec::new();
    for port in sorted {
        let (published, target) = (port.published_port, port.target_port);
        if let Some(run) = runs.last_mut() {
            let is_range = run.target.1 != run.target.0;
            // Docker subtracts unsigned numbers: a target below the last one does not follow it.
            let follows = run.protocol == port.protocol
                && published.wrapping_sub(run.published.1) <= 1
                && target.wrapping_sub(run.target.1) <= 1
                && !(is_range && target <= run.target.1);
            if follows {
                run.published.1 = published;
                run.target.1 = target;
                continue;
            }
        }
        runs.push(Run {
            published: (published, published),
            target: (target, target),
            protocol: &port.protocol,
        });
    }
    let span = |(first, last): (u32, u32)| {
        if last > first {
            format!("{first}-{last}")
        } else {
            first.to_string()
        }
    };
    let shown: Vec<String> = runs
        .iter()
        .filter(|run| run.published.0 > 0)
        .map(|run| {
            format!(
                "{host}:{}->{}/{}",
                span(run.published),
                span(run.target),
                run.protocol
            )
        })
        .collect();
    shown.join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{json::typed, output::table};

    #[test]
    fn the_table_is_docker_s() {
        let service = json!({
            "ID": "abcdefghijklmnop", "ServiceStatus": {"RunningTasks": 2, "DesiredTasks": 3},
            "Spec": {"Name": "web", "Mode": {"Replicated": {"Replicas": 3}}, "TaskTemplate": {
                "ContainerSpec": {"Image": format!("nginx:1.27@sha256:{}", "a".repeat(64))},
                "Placement": {"MaxReplicas": 2}}},
            "Endpoint": {"Ports": [
                {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"}]},
        });
        assert_eq!(
            table::render("", false, &COLUMNS, &[row(&typed(service))]).unwrap(),
            "ID             NAME      MODE         REPLICAS               IMAGE        PORTS\n\
             abcdefghijkl   web       replicated   2/3 (max 2 per node)   nginx:1.27   *:8080->80/tcp\n"
        );
    }

    #[test]
    fn neighbouring_ports_are_joined() {
        let port = |protocol: &str, published: u64, target: u64| json!({"Protocol": protocol, "PublishedPort": published, "TargetPort": target, "PublishMode": "ingress"});
        let cases = [
            (
                vec![port("tcp", 80, 80), port("tcp", 81, 80)],
                "*:80-81->80/tcp",
            ),
            (
                vec![port("tcp", 81, 81), port("tcp", 80, 80)],
                "*:80-81->80-81/tcp",
            ),
            (
                vec![
                    port("tcp", 80, 80),
                    port("tcp", 81, 81),
                    port("tcp", 82, 80),
                ],
                "*:80-81->80-81/tcp, *:82->80/tcp",
            ),
            (
                vec![port("udp", 53, 53), port("tcp", 53, 53)],
                "*:53->53/tcp, *:53->53/udp",
            ),
        ];
        for (given, shown) in cases {
            assert_eq!(ports("*", &typed::<Vec<_>>(given.into())), shown);
        }
        let host = json!([{"Protocol": "tcp", "PublishedPort": 1, "TargetPort": 1, "PublishMode": "host"}]);
        assert_eq!(ports("*", &typed::<Vec<_>>(host)), "");
    }
}
