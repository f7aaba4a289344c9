//! `GET /containers/json`: filters and summaries.

use std::{ops::RangeInclusive, path::Path};

use shoal_api_types::convert::signed;
use shoal_engine::{
    Selection, Snapshot, blueprint::MountSource, clock::now, container::health::HealthStatus,
    standalone::Status,
};
use shoal_types::{Timestamp, spec::Protocol};

use super::{
    endpoints::{network_mode, networks},
    links,
    mounts::mounts,
    ports,
    status::status,
};
use crate::{
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        filters::{Filters, matches},
        query::Query,
        version::ApiVersion,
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
    backend: Backend,
    caller: Caller,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Json<Vec<wire::ContainerSummary>>> {
    let filters = query.filters(FILTERS)?;
    filters.one_of_if_strict("isolation", &["default"])?;
    let ports = |key| {
        filters
            .get(key)
            .iter()
            .map(|text| port_range(text))
            .collect()
    };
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
    let selection = if any_state {
        Selection::All
    } else {
        Selection::Active
    };
    let before = created(&backend, &filters, "before").await?;
    let since = created(&backend, &filters, "since").await?;
    let mut containers = backend.engine.containers(selection).await?;
    if caller.stack().is_some() {
        containers
            .retain(|container| container.is_managed && caller.sees(&container.spec().labels));
    }
    let linked = links::names(&backend, &containers);
    containers.retain(|container| {
        let has = |(range, protocol): &(RangeInclusive<u16>, Protocol), is_published: bool| {
            ports::ports(container).iter().any(|port| {
                let number = if is_published {
                    port.public_port
                } else {
                    port.private_port
                };
                port.kind == protocol.as_str() && range.contains(&number)
            })
        };
        before.is_none_or(|other| container.desired.created < other)
            && since.is_none_or(|other| container.desired.created > other)
            && (published.is_empty() || published.iter().any(|ports| has(ports, true)))
            && (exposed.is_empty() || exposed.iter().any(|ports| has(ports, false)))
            && (any_state || container.status().is_active())
            && is_task.is_none_or(|wanted| wanted == container.is_managed)
            && is_selected(&backend, &caller, &filters, container)
    });
    containers.sort_by_key(|container| std::cmp::Reverse(container.desired.created));
    containers.truncate(limit.unwrap_or(usize::MAX));
    let mut shown = summaries(&backend, &containers, query.flag("size")).await;
    for (summary, container) in shown.iter_mut().zip(&containers) {
        let names = linked.get(&summary.id);
        summary.names.extend(names.into_iter().flatten().cloned());
        summary.health = (version.minor >= 52).then(|| health(container));
        redact::container_summary(&caller, summary);
    }
    Ok(Json(shown))
}

fn health(container: &Snapshot) -> wire::SummaryHealth {
    let (status, observed) = (
        container.health_status(),
        container.observed.health.as_ref(),
    );
    wire::SummaryHealth {
        status: status.map_or("none", HealthStatus::as_str).into(),
        failing_streak: observed.map_or(0, |health| health.failing_streak),
    }
}

/// Converts containers for a list, optionally with their disk usage.
pub(crate) async fn summaries(
    backend: &Backend,
    containers: &[Snapshot],
    with_sizes: bool,
) -> Vec<wire::ContainerSummary> {
    let mut all = Vec::new();
    for container in containers {
        let mut shown = summary(backend, container);
        // A container that was just removed has no files to measure.
        if with_sizes && let Ok(sizes) = sizes(backend, container).await {
            (shown.size_rw, shown.size_root_fs) = sizes;
        }
        all.push(shown);
    }
    all
}

/// Returns the size of the writable layer, and that size plus the image's.
pub(super) async fn sizes(backend: &Backend, container: &Snapshot) -> ApiResult<(i64, i64)> {
    let layer = backend.engine.layer_size(container.id()).await?;
    let image = container.image.as_ref().map_or(0, |image| image.size);
    Ok((signed(layer), signed(layer + image)))
}

/// Joins the words as Docker does, quoting those that contain a space.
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

/// The port ranges of a filter, each written `number[-number][/protocol]`.
type Ports = ApiResult<Vec<(RangeInclusive<u16>, Protocol)>>;

fn port_range(text: &str) -> ApiResult<(RangeInclusive<u16>, Protocol)> {
    let invalid = || ApiError::bad_request(format!("invalid port in a filter: {text:?}"));
    let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol.to_lowercase().parse().map_err(|_| invalid())?;
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let number = |text: &str| text.parse::<u16>().map_err(|_| invalid());
    Ok((number(first)?..=number(last)?, protocol))
}

/// Returns the creation time of the container that the filter `key` names.
async fn created(backend: &Backend, filters: &Filters, key: &str) -> ApiResult<Option<Timestamp>> {
    match filters.get(key) {
        [] => Ok(None),
        [name] => Ok(Some(backend.engine.inspect(name).await?.desired.created)),
        [..] => Err(ApiError::bad_request(format!("invalid filter '{key}'"))),
    }
}

fn is_selected(
    backend: &Backend,
    caller: &Caller,
    filters: &Filters,
    container: &Snapshot,
) -> bool {
    let health = container.health_status();
    filters.any("id", |id| container.id().as_str().starts_with(id))
        && !["ancestor", "network", "volume"]
            .iter()
            .any(|key| filters.is_blank(key))
        && filters.any("name", |name| {
            let with_slash = format!("/{}", container.name());
            matches(name, container.name()) || matches(name, &with_slash)
        })
        && filters.exact("status", container.status().as_str())
        && filters.exact("health", health.map_or("none", HealthStatus::as_str))
        && (filters.get("label").is_empty()
            || filters.labels("label", &redact::visible(caller, &container.labels())))
        && filters.any("exited", |code| {
            container.status() == Status::Exited && code.parse() == Ok(container.exit_code())
        })
        && filters.any("volume", |volume| {
            let mut mounts = container.desired.blueprint.mounts.iter();
            mounts.any(|mount| {
                let path = Path::new(volume);
                mount.volume_name() == Some(volume)
                    || mount.target.as_os_str() == volume
                    || matches!(&mount.source, MountSource::Bind(bind) if bind.source == path)
            })
        })
        && filters.any("network", |network| {
            let mut networks = networks(backend, container).into_iter();
            networks
                .any(|(name, endpoint)| name == network || endpoint.network_id.starts_with(network))
        })
        && filters.any("ancestor", |image| {
            let reference = &container.spec().image;
            let familiar = reference.split('@').next().unwrap_or_default();
            let id = container.desired.image_id.trim_start_matches("sha256:");
            let wanted = image.trim_start_matches("sha256:");
            let is_named = |name: &str| familiar == name || reference == name;
            is_named(image)
                || image.strip_suffix(":latest").is_some_and(is_named)
                || is_named(&format!("{image}:latest"))
                || wanted.len() >= 4 && id.starts_with(wanted)
                || descends_from(backend, container, image)
        })
}

/// Whether the container's image is `ancestor`, or was made from it.
fn descends_from(backend: &Backend, container: &Snapshot, ancestor: &str) -> bool {
    let images = backend.engine.images();
    let (Some(image), Ok(ancestor)) = (&container.image, images.get(ancestor)) else {
        return false;
    };
    shoal_build::lineage(images, image).contains(ancestor.id.as_str())
}

/// Returns the requested name of the container's image, or its ID if the name no longer means it.
fn shown_image(backend: &Backend, container: &Snapshot) -> String {
    let (name, id) = (&container.spec().image, &container.desired.image_id);
    let is_outdated = match backend.engine.images().get(name) {
        // A digest never moves.
        Ok(current) => current.id.as_str() != id && !name.contains('@'),
        // A task's image need not have its name on this node.
        Err(_) => !container.is_managed,
    };
    if is_outdated && !id.is_empty() {
        id.clone()
    } else {
        name.clone()
    }
}

fn summary(backend: &Backend, container: &Snapshot) -> wire::ContainerSummary {
    let runs = matches!(container.status(), Status::Running | Status::Paused);
    let annotations = container.desired.request["HostConfig"]["Annotations"].clone();
    let networks = networks(backend, container);
    wire::ContainerSummary {
        id: container.id().to_string(),
        names: vec![format!("/{}", container.name())],
        image: shown_image(backend, container),
        image_id: container.desired.image_id.clone(),
        command: command_line(&container.command()),
        created: container.desired.created.0.div_euclid(1_000_000_000),
        ports: if runs {
            ports::ports(container)
        } else {
            Vec::new()
        },
        labels: container.labels(),
        state: container.status().as_str().into(),
        status: status(container, now()),
        host_config: wire::SummaryHostConfig {
            network_mode: network_mode(container, &networks),
            annotations: wire::json::from_value(annotations).unwrap_or_default(),
        },
        network_settings: wire::SummaryNetworks {
            networks: networks.into_iter().collect(),
        },
        mounts: mounts(backend, container),
        ..wire::ContainerSummary::default()
    }
}
