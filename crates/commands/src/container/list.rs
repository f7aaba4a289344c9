//! `shoal ps`: lists the containers of the daemon's node.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::wire::{ContainerSummary, PortSummary};
use shoal_project::{
    model::reference::{self, Reference},
    text::human,
};

use crate::{
    error::Result,
    opts,
    output::{Columns, Row, table},
    session::Session,
    time::display_zone,
};

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// Show all containers (default shows just running)
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    list: opts::ListArgs,
    /// Show this many of the newest containers, in any state (default -1)
    #[arg(short = 'n', long, value_name = "int", allow_hyphen_values = true)]
    last: Option<i64>,
    /// Show the newest container, in any state
    #[arg(short, long)]
    latest: bool,
    /// Don't truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Display total file sizes
    #[arg(short, long)]
    size: bool,
}

pub(crate) const COLUMNS: Columns = Columns {
    kind: "*formatter.ContainerContext",
    titles: &[
        ("ID", "CONTAINER ID"),
        ("Names", "NAMES"),
        ("Image", "IMAGE"),
        ("Command", "COMMAND"),
        ("CreatedAt", "CREATED AT"),
        ("RunningFor", "CREATED"),
        ("Ports", "PORTS"),
        ("State", "STATE"),
        ("Status", "STATUS"),
        ("Size", "SIZE"),
        ("Labels", "LABELS"),
        ("Mounts", "MOUNTS"),
        ("LocalVolumes", "LOCAL VOLUMES"),
        ("Networks", "NETWORKS"),
        ("Platform", "PLATFORM"),
    ],
    table: "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}",
};

const COLUMNS_WITH_SIZE: Columns = Columns {
    table: "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}\t{{.Size}}",
    ..COLUMNS
};

pub(super) async fn ls(session: &Session, args: &PsArgs) -> Result {
    let format = session.list_format(&args.list, "psFormat");
    let last = if args.latest { Some(1) } else { args.last };
    let limit = last.filter(|last| *last > 0).map(|last| last.to_string());
    let containers = session
        .api
        .containers(args.all)
        .query("limit", limit.unwrap_or_default())
        .flag("size", args.size || format.contains(".Size"))
        .filters(&opts::filters(&args.list.filter))
        .await?;
    // Scripts repeat the other forms, and would pay for the second request.
    if !args.list.quiet && args.list.format.is_empty() {
        let advice = "For all nodes, see: shoal service ps SERVICE";
        crate::one_node::note(&session.api, "the containers", advice).await;
    }
    let now = Timestamp::now();
    let rows: Vec<Row> = containers
        .iter()
        .map(|c| row(c, !args.no_trunc, now))
        .collect();
    let columns = if args.size {
        &COLUMNS_WITH_SIZE
    } else {
        &COLUMNS
    };
    table::print_whole(&format, args.list.quiet, args.no_trunc, columns, &rows)
}

pub(crate) fn row(container: &ContainerSummary, truncate: bool, now: Timestamp) -> Row {
    let mut names: Vec<&str> = container
        .names
        .iter()
        .map(|name| name.strip_prefix('/').unwrap_or(name))
        .collect();
    // Names that contain a slash belong to links.
    if truncate && let Some(own) = names.iter().find(|name| !name.contains('/')) {
        names = vec![own];
    }
    let command = human::truncated(&container.command, 20, truncate);
    let mounts = container.mounts.iter().map(|mount| {
        let name = if mount.name.is_empty() {
            &mount.source
        } else {
            &mount.name
        };
        human::truncated(name, 15, truncate)
    });
    let local_volumes = container
        .mounts
        .iter()
        .filter(|mount| mount.driver == "local");
    let networks = container
        .network_settings
        .networks
        .keys()
        .map(String::as_str);
    let mut size = human::size(container.size_rw, 3);
    if container.size_root_fs > 0 {
        let virtual_size = human::size(container.size_root_fs, 3);
        size.push_str(&format!(" (virtual {virtual_size})"));
    }
    let created = human::unix(container.created);
    let manifest = container.image_manifest_descriptor.as_ref();
    Row::default()
        .with("ID", human::id(&container.id, truncate))
        .with("Names", names.join(","))
        .with("Image", image(container, truncate))
        .with("Command", format!("{command:?}"))
        .with("CreatedAt", human::go_time(created, display_zone()))
        .with("RunningFor", human::ago(created, now))
        .with("Ports", ports(&container.ports))
        .with("State", &container.state)
        .with("Status", &container.status)
        .with("Size", size)
        .with("Mounts", mounts.collect::<Vec<_>>().join(","))
        .with("LocalVolumes", local_volumes.count())
        .with("Networks", networks.collect::<Vec<_>>().join(","))
        .with_value(
            "Platform",
            manifest.map(|manifest| manifest["platform"].clone()),
        )
        .with_labels(&container.labels)
}

fn image(container: &ContainerSummary, truncate: bool) -> String {
    let image = container.image.as_str();
    if image.is_empty() {
        return "<no image>".into();
    }
    if !truncate {
        return image.to_owned();
    }
    let short = human::short_id(&container.image_id);
    if !short.is_empty() && short == human::short_id(image) {
        return short;
    }
    match Reference::parse(image) {
        Ok(parsed) => reference::name_and_tag(&parsed).unwrap_or_else(|| parsed.familiar_name()),
        Err(_) => image.to_owned(),
    }
}

/// `0.0.0.0:80->9090/tcp, 9988/tcp`. Consecutive ports are joined if they are unpublished or published under the same number.
fn ports(ports: &[PortSummary]) -> String {
    struct Group<'a> {
        ip: &'a str,
        protocol: &'a str,
        first: u16,
        last: u16,
    }
    let show = |group: &Group<'_>| {
        let span = if group.first == group.last {
            group.first.to_string()
        } else {
            format!("{}-{}", group.first, group.last)
        };
        let span = if group.ip.is_empty() {
            span
        } else {
            format!("{}->{span}", human::host_port(group.ip, &span))
        };
        format!("{span}/{}", group.protocol)
    };
    let mut sorted: Vec<&PortSummary> = ports.iter().collect();
    sorted.sort_by_key(|&port| (port.private_port, &port.ip, port.public_port, &port.kind));
    let mut groups: Vec<Group<'_>> = Vec::new();
    let (mut done, mut mapped) = (Vec::new(), Vec::new());
    for port in sorted {
        let (private, public) = (port.private_port, port.public_port);
        let (ip, protocol) = (port.ip.as_str(), port.kind.as_str());
        if !ip.is_empty() && public != private {
            let host = human::host_port(ip, public);
            mapped.push(format!("{host}->{private}/{protocol}"));
            continue;
        }
        match groups
            .iter_mut()
            .find(|group| group.ip == ip && group.protocol == protocol)
        {
            Some(group) if private - group.last == 1 => group.last = private,
            Some(group) => {
                done.push(show(group));
                (group.first, group.last) = (private, private);
            }
            None => groups.push(Group {
                ip,
                protocol,
                first: private,
                last: private,
            }),
        }
    }
    done.extend(groups.iter().map(show));
    done.extend(mapped);
    done.join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{json::typed, output::table};

    #[test]
    fn the_table_is_docker_s() {
        let now: Timestamp = "2026-01-01T00:05:00Z".parse().unwrap();
        let container = json!({"Id": "0123456789abcdef", "Names": ["/web.1.abc"], "Image": format!("nginx:1@sha256:{}", "a".repeat(64)),
            "ImageID": "sha256:ff", "Command": "/docker-entrypoint.sh nginx", "Created": 1_767_225_600,
            "Ports": [{"PrivatePort": 80, "Type": "tcp"}], "State": "running", "Status": "Up 5 minutes"});
        assert_eq!(
            table::render("", false, &COLUMNS, &[row(&typed(container), true, now)]).unwrap(),
            "CONTAINER ID   IMAGE     COMMAND                  CREATED         STATUS         PORTS     NAMES\n\
             0123456789ab   nginx:1   \"/docker-entrypoint.…\"   5 minutes ago   Up 5 minutes   80/tcp    web.1.abc\n"
        );
    }

    #[test]
    fn ports_are_joined_and_mapped() {
        let port = |ip: &str, public: u64, private: u64| json!({"IP": ip, "PublicPort": public, "PrivatePort": private, "Type": "tcp"});
        let cases = [
            (
                json!([port("0.0.0.0", 8080, 80), port("::", 8080, 80)]),
                "0.0.0.0:8080->80/tcp, [::]:8080->80/tcp",
            ),
            (
                json!([port("0.0.0.0", 80, 80), port("0.0.0.0", 81, 81)]),
                "0.0.0.0:80-81->80-81/tcp",
            ),
            (
                json!([port("", 0, 1), port("", 0, 2), port("", 0, 5)]),
                "1-2/tcp, 5/tcp",
            ),
        ];
        for (given, shown) in cases {
            assert_eq!(ports(&typed::<Vec<_>>(given)), shown);
        }
    }
}
