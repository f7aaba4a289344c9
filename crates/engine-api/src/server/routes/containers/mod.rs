//! Containers of this node: those of services, and those of its users.

mod endpoints;
pub(super) mod exec;
mod exec_drain;
pub(super) mod files;
pub(super) mod inspect;
pub(super) mod life;
mod links;
mod mounts;
mod own;
mod request;
pub(super) mod stats;
mod status;
pub(super) mod streams;
pub(super) mod websocket;

use std::ops::RangeInclusive;

use axum::extract::State;
use shoal_types::{Timestamp, spec::Protocol};

pub(crate) use self::endpoints::endpoint_id;
use self::{endpoints::networks, mounts::mounts, status::status};
use crate::{
    engine::{ContainerInfo, ContainerState, Selection},
    server::{
        Engine,
        body::Json,
        error::{ApiError, ApiResult},
        filters::{Filters, matches},
        query::Query,
        routes::now,
    },
    wire,
};

const FILTERS: &[&str] = &[
    "ancestor",
    "before",
    "exited",
    "expose",
    "health",
    "id",
    "is-task",
    "isolation",
    "label",
    "name",
    "network",
    "publish",
    "since",
    "status",
    "volume",
];

pub(crate) async fn list(
    State(engine): State<Engine>,
    query: Query,
) -> ApiResult<Json<Vec<wire::ContainerSummary>>> {
    let filters = query.filters(FILTERS)?;
    filters.without(&["isolation"])?;
    let ports = |key| filters.get(key).iter().map(|text| ports(text)).collect();
    let (published, exposed): (Ports, Ports) = (ports("publish"), ports("expose"));
    let (published, exposed) = (published?, exposed?);
    for code in filters.get("exited") {
        code.parse::<i32>()
            .map_err(|_| ApiError::bad_request(format!("invalid filter 'exited={code}'")))?;
    }
    filters.one_of("health", &["starting", "healthy", "unhealthy", "none"])?;
    let states = [
        "created",
        "restarting",
        "running",
        "removing",
        "paused",
        "exited",
        "dead",
    ];
    filters.one_of("status", &states)?;
    let limit = match query.text("limit") {
        "" => None,
        text => {
            let invalid = |_| ApiError::bad_request(format!("invalid limit {text:?}"));
            let limit: i64 = text.parse().map_err(invalid)?;
            usize::try_from(limit).ok().filter(|limit| *limit > 0)
        }
    };
    let any_state = query.flag("all") || limit.is_some() || !filters.get("status").is_empty();
    let is_task = filters.flag("is-task")?;
    let needs_all = any_state
        || ["before", "since"]
            .iter()
            .any(|key| !filters.get(key).is_empty());
    let selection = if needs_all {
        Selection::All
    } else {
        Selection::Active
    };
    let mut containers = engine.local.select_containers(selection).await?;
    let (before, since) = (
        made(&containers, &filters, "before")?,
        made(&containers, &filters, "since")?,
    );
    let linked = links::names(&containers);
    containers.retain(|container| {
        let has = |(range, protocol): &(RangeInclusive<u16>, Protocol), is_published: bool| {
            container.ports.iter().any(|port| {
                let number = port.host.map_or(0, |(_, number)| number);
                let shown = if is_published { number } else { port.container };
                port.protocol == *protocol && range.contains(&shown)
            })
        };
        let fits = before.is_none_or(|other| container.created < other)
            && since.is_none_or(|other| container.created > other)
            && (published.is_empty() || published.iter().any(|ports| has(ports, true)))
            && (exposed.is_empty() || exposed.iter().any(|ports| has(ports, false)));
        fits && (any_state
            || matches!(
                container.state,
                ContainerState::Running | ContainerState::Paused | ContainerState::Restarting
            ))
            && is_task.is_none_or(|wanted| wanted == container.task.is_some())
            && wanted(&filters, container)
    });
    // Newest first.
    containers.sort_by(|a, b| b.created.cmp(&a.created).then_with(|| a.id.cmp(&b.id)));
    containers.truncate(limit.unwrap_or(usize::MAX));
    let mut shown = if query.flag("size") {
        with_sizes(&engine, &containers).await
    } else {
        containers.iter().map(summary).collect()
    };
    for container in &mut shown {
        let names = linked.get(&container.id);
        container.names.extend(names.into_iter().flatten().cloned());
    }
    Ok(Json(shown))
}

/// With the bytes that each takes on the disk.
pub(crate) async fn with_sizes(
    engine: &Engine,
    containers: &[ContainerInfo],
) -> Vec<wire::ContainerSummary> {
    let mut shown: Vec<_> = containers.iter().map(summary).collect();
    for (container, shown) in containers.iter().zip(&mut shown) {
        // One that has just been removed has no files to count.
        if let Ok(size) = engine.local.container_size(&container.id).await {
            shown.size_rw = signed(size.own);
            shown.size_root_fs = signed(size.whole);
        }
    }
    shown
}

/// Words with blanks in quotes, as Docker lists them.
fn command_line(words: &[String]) -> String {
    let quoted = words.iter().map(|word| {
        if word.contains(' ') {
            format!("'{word}'")
        } else {
            word.clone()
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// A filter's ports, each `number[-number][/protocol]`.
type Ports = ApiResult<Vec<(RangeInclusive<u16>, Protocol)>>;

fn ports(text: &str) -> ApiResult<(RangeInclusive<u16>, Protocol)> {
    let invalid = || ApiError::bad_request(format!("invalid port in a filter: {text:?}"));
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        _ => return Err(invalid()),
    };
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let number = |text: &str| text.parse::<u16>().map_err(|_| invalid());
    Ok((number(first)?..=number(last)?, protocol))
}

/// When the container was made that `key` names.
fn made(
    containers: &[ContainerInfo],
    filters: &Filters,
    key: &str,
) -> ApiResult<Option<Timestamp>> {
    match filters.get(key) {
        [] => Ok(None),
        [name] => Ok(Some(find(containers, name)?.created)),
        [..] => Err(ApiError::bad_request(format!("invalid filter '{key}'"))),
    }
}

fn wanted(filters: &Filters, container: &ContainerInfo) -> bool {
    filters.any("id", |id| container.id.as_str().starts_with(id))
        && filters.any("name", |name| {
            let with_slash = format!("/{}", container.name);
            matches(name, &container.name) || matches(name, &with_slash)
        })
        && filters.exact("status", container.state.as_str())
        && filters.exact("health", container.health_status().unwrap_or("none"))
        && filters.labels("label", &container.labels)
        && filters.any("exited", |code| {
            container.state == ContainerState::Exited && code.parse() == Ok(container.exit_code)
        })
        && filters.any("volume", |volume| {
            container
                .mounts
                .iter()
                .any(|mount| mount.name == volume || mount.target == volume)
        })
        && filters.any("network", |network| {
            container
                .networks
                .iter()
                .any(|n| n.name == network || n.id.starts_with(network))
        })
        && filters.any("ancestor", |image| {
            let familiar = container.image.split('@').next().unwrap_or_default();
            let id = container.image_id.trim_start_matches("sha256:");
            let wanted = image.trim_start_matches("sha256:");
            let is_named = |name: &str| familiar == name || container.image == name;
            is_named(image)
                || image.strip_suffix(":latest").is_some_and(is_named)
                || is_named(&format!("{image}:latest"))
                || wanted.len() >= 4 && id.starts_with(wanted)
        })
}

/// Docker's order: whole id, then name with or without a slash, then unique prefix of an id.
pub(crate) fn find<'a>(
    containers: &'a [ContainerInfo],
    reference: &str,
) -> ApiResult<&'a ContainerInfo> {
    let name = reference.strip_prefix('/').unwrap_or(reference);
    let exact = containers.iter().find(|c| c.id.as_str() == reference);
    if let Some(found) = exact.or_else(|| containers.iter().find(|c| c.name == name)) {
        return Ok(found);
    }
    if let Some(found) = of_slot(containers, name) {
        return Ok(found);
    }
    let mut by_prefix = containers
        .iter()
        .filter(|c| c.id.as_str().starts_with(reference));
    match (by_prefix.next(), by_prefix.next()) {
        (Some(found), None) if !reference.is_empty() => Ok(found),
        (Some(_), Some(_)) if !reference.is_empty() => Err(ApiError::bad_request(format!(
            "multiple IDs found with provided prefix: {reference}"
        ))),
        _ => Err(ApiError::new(
            http::StatusCode::NOT_FOUND,
            format!("No such container: {reference}"),
        )),
    }
}

/// `SERVICE.SLOT` without the task's id: the container that runs, or else the latest.
fn of_slot<'a>(containers: &'a [ContainerInfo], name: &str) -> Option<&'a ContainerInfo> {
    let is_it = |container: &&ContainerInfo| {
        let task = container.name.strip_prefix(name);
        let task = task.and_then(|rest| rest.strip_prefix('.'));
        container.task.is_some_and(|id| task == Some(id.as_str()))
    };
    let found = containers.iter().filter(is_it);
    found.max_by_key(|c| (c.state == ContainerState::Running, c.created))
}

pub(crate) fn summary(container: &ContainerInfo) -> wire::ContainerSummary {
    let now = now();
    let runs = matches!(
        container.state,
        ContainerState::Running | ContainerState::Paused
    );
    let ports = container.ports.iter().filter(|_| runs);
    let ports = ports.map(|port| wire::PortSummary {
        ip: port
            .host
            .map(|(addr, _)| addr.to_string())
            .unwrap_or_default(),
        private_port: port.container,
        public_port: port.host.map_or(0, |(_, port)| port),
        kind: port.protocol.as_str().to_owned(),
    });
    wire::ContainerSummary {
        id: container.id.to_string(),
        names: vec![format!("/{}", container.name)],
        image: container.image.clone(),
        image_id: container.image_id.clone(),
        command: command_line(&container.command),
        created: container.created.0.div_euclid(1_000_000_000),
        ports: ports.collect(),
        labels: container.labels.clone(),
        state: container.state.as_str().to_owned(),
        status: status(container, now),
        host_config: wire::SummaryHostConfig {
            network_mode: network_mode(container),
            annotations: annotations(container),
        },
        network_settings: wire::SummaryNetworks {
            networks: networks(container),
        },
        mounts: mounts(container),
        ..wire::ContainerSummary::default()
    }
}

/// The mode that the container was created with. Later connects and disconnects do not change it.
fn network_mode(container: &ContainerInfo) -> String {
    let sent = container
        .request
        .as_ref()
        .filter(|_| container.task.is_none());
    let mode = match sent.and_then(|request| request["HostConfig"]["NetworkMode"].as_str()) {
        Some("" | "default") => "bridge",
        Some(mode) => mode,
        None => container
            .networks
            .first()
            .map_or("default", |n| n.name.as_str()),
    };
    mode.to_owned()
}

fn annotations(container: &ContainerInfo) -> wire::Map {
    let sent = container.request.as_ref();
    let sent = sent.map(|request| request["HostConfig"]["Annotations"].clone());
    let sent = sent.and_then(|sent| wire::json::from_value(sent).ok());
    sent.unwrap_or_default()
}
