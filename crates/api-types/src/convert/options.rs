//! Shoal's own service options. The API carries them as `shoal.*` service labels, because Docker's clients drop unknown
//! fields when they update a service.
//!
//! The labels stay in the spec, and `apply` derives typed extension fields from them, so nothing is converted back.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use shoal_types::{
    behavior,
    spec::{Autoscale, Mount, MountKind, Route, ServiceSpec, VolumePolicy, pages},
    units,
};

use super::{
    auto_rollback::AutoRollback,
    error::{Result, SpecError},
};

/// The start of every option's label.
pub const PREFIX: &str = "shoal.";

/// The error rate at which `shoal deploy` undoes a deployment; see [`AutoRollback`].
pub const AUTO_ROLLBACK: &str = "shoal.auto-rollback";

/// The bounds and targets of autoscaling.
pub const AUTOSCALE: &str = Autoscale::LABEL;

/// With `true`, the service behaves as in Compose where Compose and Swarm differ. `shoal deploy` sets it.
pub const COMPOSE: &str = "shoal.compose";

/// With `auto`, the condition `on-failure` also restarts a long-running program that exits with
/// status 0.
pub const RESTART: &str = ServiceSpec::RESTART_LABEL;
/// The ID of the node that a deployment chose for the service's group.
pub const GROUP_NODE: &str = "shoal.group.node";
/// The services of the same stack that run on the same node, separated by commas.
pub const GROUP_WITH: &str = "shoal.group.with";
/// The prefixes of the labels whose values all roles see, separated by commas.
pub const PUBLIC_LABELS: &str = "shoal.public-labels";
/// The most services that [`GROUP_WITH`] may name.
const MAX_GROUP_WITH: usize = 1000;

/// The limit up to which the restart delay doubles while tasks keep failing.
pub const RESTART_MAX_DELAY: &str = "shoal.restart.max-delay";

pub const SCHEDULE: &str = "shoal.schedule";
pub const SCHEDULE_LATE: &str = "shoal.schedule.late";
pub const SCHEDULE_OVERLAP: &str = "shoal.schedule.overlap";
pub const SCHEDULE_TIMEOUT: &str = "shoal.schedule.timeout";
pub const SCHEDULE_ZONE: &str = "shoal.schedule.zone";

/// With `discover`, a bind mount of the API socket gets a socket that can only list and inspect objects.
pub const SOCKET: &str = "shoal.socket";

/// The volume policy of a service. As a label of the swarm, the policy of services that set none.
pub const VOLUMES: &str = VolumePolicy::LABEL;
/// With `one`, a task starts only after its predecessor is known to have ended.
pub const WRITERS: &str = ServiceSpec::WRITERS_LABEL;

/// The labels that are options.
const KNOWN: &[&str] = &[
    AUTO_ROLLBACK,
    AUTOSCALE,
    behavior::LABEL,
    COMPOSE,
    GROUP_NODE,
    GROUP_WITH,
    PUBLIC_LABELS,
    SCHEDULE,
    SCHEDULE_LATE,
    SCHEDULE_OVERLAP,
    SCHEDULE_TIMEOUT,
    SCHEDULE_ZONE,
    ServiceSpec::REBALANCE_LABEL,
    RESTART,
    RESTART_MAX_DELAY,
    SOCKET,
    ServiceSpec::UPDATES_LABEL,
    VOLUMES,
    WRITERS,
];

pub(super) type Labels = BTreeMap<String, String>;

/// Sets the extension fields of `spec` from its labels.
pub(super) fn apply(spec: &mut ServiceSpec) -> Result<()> {
    spec.labels.remove(ServiceSpec::RESERVED_LABEL);
    spec.extensions.restart_max_delay = duration(&spec.labels, RESTART_MAX_DELAY)?;
    let autoscale = spec
        .labels
        .get(AUTOSCALE)
        .map(|text| text.parse::<Autoscale>());
    spec.extensions.autoscale = autoscale
        .transpose()
        .map_err(|error| invalid(AUTOSCALE, error))?;
    auto_rollback(&spec.labels)?;
    if let Some((name, reason)) = pages::fault(&spec.labels) {
        return Err(invalid(&format!("{}{name}", pages::PREFIX), reason));
    }
    spec.extensions.has_pages = pages::of(&spec.labels).next().is_some();
    spec.extensions.volume_policy = volume_policy(&spec.labels)?;
    let compose = choice(&spec.labels, COMPOSE, &[("true", true), ("false", false)])?;
    spec.extensions.compose = compose.unwrap_or(false);
    if spec.extensions.compose {
        choice(&spec.labels, RESTART, &[("auto", ())])?;
        for label in [
            behavior::LABEL,
            ServiceSpec::UPDATES_LABEL,
            ServiceSpec::REBALANCE_LABEL,
        ] {
            choice(&spec.labels, label, &[("true", ()), ("false", ())])?;
        }
        apply_group(spec)?;
    }
    let single_writer = choice(&spec.labels, WRITERS, &[("one", true), ("many", false)])?;
    spec.extensions.single_writer = single_writer.unwrap_or(false);
    if choice(&spec.labels, SOCKET, &[("discover", ())])?.is_some() {
        let is_socket =
            |mount: &Mount| matches!(&mount.kind, MountKind::Bind(bind) if bind.is_api_socket());
        // Otherwise the label would suggest a restriction that does not apply to the socket that the service uses.
        if !spec.task.container.mounts.iter().any(is_socket) {
            return Err(invalid(
                SOCKET,
                "the service needs a bind mount of /var/run/docker.sock",
            ));
        }
        spec.task.extensions.discover_socket = true;
    }
    Ok(())
}

fn apply_group(spec: &mut ServiceSpec) -> Result<()> {
    let node = spec.labels.get(GROUP_NODE).map(|id| id.parse()).transpose();
    spec.extensions.group_node =
        node.map_err(|_| invalid(GROUP_NODE, "expected the full ID of a node"))?;

    let names = spec
        .labels
        .get(GROUP_WITH)
        .map_or("", String::as_str)
        .split(',');
    let names = names.map(str::trim).filter(|name| !name.is_empty());
    spec.extensions.group_with = names.map(str::to_owned).collect();
    if spec.extensions.group_with.len() > MAX_GROUP_WITH {
        return Err(invalid(
            GROUP_WITH,
            format!("expected at most {MAX_GROUP_WITH} services"),
        ));
    }
    Ok(())
}

/// Returns whether the labels have error pages, or ask for an automatic rollback.
pub fn has_response_options(labels: &Labels) -> bool {
    labels.contains_key(AUTO_ROLLBACK) || pages::of(labels).next().is_some()
}

pub fn auto_rollback(labels: &Labels) -> Result<Option<AutoRollback>> {
    let text = labels.get(AUTO_ROLLBACK).filter(|text| *text != "false");
    let rule = text.map(|text| text.parse::<AutoRollback>()).transpose();
    rule.map_err(|error| invalid(AUTO_ROLLBACK, error))
}

/// Returns the labels that are routes, with their values.
pub fn route_labels(labels: &Labels) -> impl Iterator<Item = (&String, &String)> {
    labels
        .iter()
        .filter(|(label, _)| Route::name_in(label).is_some())
}

/// Parses the route labels. Unlike the other options, routes depend on the cluster, so `service_spec` does not set them.
pub fn routes(labels: &Labels) -> Result<Vec<Route>> {
    let parse = |(label, text): (&String, &String)| {
        let route = Route::parse(Route::name_in(label)?, text);
        Some(route.map_err(|error| invalid(label, error)))
    };
    labels.iter().filter_map(parse).collect()
}

/// Parses the volume policy in the labels of a service or of the swarm.
pub fn volume_policy(labels: &Labels) -> Result<Option<VolumePolicy>> {
    let parse = |text: &String| {
        let policy = text.parse::<VolumePolicy>();
        policy.map_err(|error| invalid(VOLUMES, format!("{error}, not {text:?}")))
    };
    labels.get(VOLUMES).map(parse).transpose()
}

/// Warns about `shoal.*` labels that are not options. They are not errors, because earlier releases accepted any label.
pub fn warnings(labels: &Labels) -> impl Iterator<Item = String> {
    let is_unknown = |label: &&String| {
        label.starts_with(PREFIX)
            && *label != ServiceSpec::RESERVED_LABEL
            && !KNOWN.contains(&label.as_str())
            && !shoal_types::spec::ContainerOptions::is_label(label)
            && !label.starts_with(pages::PREFIX)
            && Route::name_in(label).is_none()
    };
    labels.keys().filter(is_unknown).map(|label| {
        let hint = nearest(label).map(|known| format!(" (did you mean {known}?)"));
        let hint = hint.unwrap_or_default();
        format!("the label {label} is not a service option and has no effect{hint}")
    })
}

/// Returns the option that is at most two edits away from `label`.
fn nearest(label: &str) -> Option<&'static str> {
    let candidates = KNOWN.iter().copied().chain([Route::LABEL]);
    let candidates = candidates.filter(|known| known.len().abs_diff(label.len()) <= 2);
    let distances = candidates.map(|known| (strsim::osa_distance(label, known), known));
    let (distance, known) = distances.min()?;
    (distance <= 2).then_some(known)
}

/// Returns the error for a bad option. `fix` says which values are valid.
pub(super) fn invalid(label: &str, fix: impl Display) -> SpecError {
    SpecError::invalid(format!("Labels.{label}"), format!("invalid {label}: {fix}"))
}

/// Parses an option that has a fixed set of values.
pub(super) fn choice<T: Copy>(
    labels: &Labels,
    label: &str,
    values: &[(&str, T)],
) -> Result<Option<T>> {
    let Some(text) = labels.get(label) else {
        return Ok(None);
    };
    if let Some((_, value)) = values.iter().find(|(name, _)| name == text) {
        return Ok(Some(*value));
    }
    let names: Vec<&str> = values.iter().map(|(name, _)| *name).collect();
    let fix = format!("expected {}, not {text:?}", names.join(" or "));
    Err(invalid(label, fix))
}

/// Parses an option that is a duration from one second to one year.
pub(super) fn duration(labels: &Labels, label: &str) -> Result<Option<Duration>> {
    const RANGE: std::ops::RangeInclusive<Duration> =
        Duration::from_secs(1)..=Duration::from_hours(365 * 24);
    let Some(text) = labels.get(label) else {
        return Ok(None);
    };
    match units::label_duration(text) {
        Some(duration) if RANGE.contains(&duration) => Ok(Some(duration)),
        _ => Err(invalid(
            label,
            format!("expected a duration from 1s to 8760h, such as 1h30m, not {text:?}"),
        )),
    }
}
