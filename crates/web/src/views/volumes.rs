//! The list of named volumes and the nodes that have their data.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, SwarmVolume, VolumeReplica, VolumeState};

use super::{
    context::Context,
    format,
    icons::Icon,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::location::View;

const COLUMNS: [Column; 7] = [
    Column::new("Volume").sorted("name"),
    Column::text("Status").sorted("condition"),
    Column::name("Home"),
    Column::name("Other copies"),
    Column::name("Services"),
    Column::number("Size"),
    Column::text("Last backup"),
];

pub(super) fn view(context: &Context) -> Markup {
    let empty = widgets::empty(
        Icon::VOLUME,
        "No volumes",
        "A named volume keeps a service's data when its tasks are replaced.",
        "shoal service create --name db --mount source=data,target=/data shoal/hello",
    );
    let heading = Heading::new(
        "Volumes",
        "Named volumes and the nodes that have their data.",
    );
    table::list(context, heading, table(context, true), empty)
}

pub(super) fn table(context: &Context, paged: bool) -> Markup {
    let rows = context.overview.volumes.iter().map(|volume| {
        let condition = match volume.status {
            VolumeState::Ready if !volume.services.is_empty() => Condition::Healthy,
            VolumeState::Moving | VolumeState::Restoring | VolumeState::Converting | VolumeState::Promoting => Condition::Changing,
            VolumeState::Unavailable | VolumeState::Missing | VolumeState::Split => Condition::Failing,
            _ => Condition::Idle,
        };
        let others = volume.copies.iter();
        let others = others.filter(|copy| Some(&copy.node) != volume.home.as_ref());
        let cells = vec![
            html! { (volume.name) },
            html! {
                (widgets::state(condition, volume.status.as_str()))
                @if let Some(moving) = &volume.moving {
                    span.detail { "To " (moving.to.hostname) ": " (moving.phase.as_str()) }
                }
                (widgets::detail(Condition::Warning, &volume.move_error))
            },
            html! { @if let Some(home) = &volume.home { (home.hostname) } },
            html! {
                @for copy in others {
                    div { (copy.node.hostname) @if !copy.kind.is_empty() { span.tag { (copy.kind) } } }
                }
                @for replica in volume.active_replicas() {
                    div { (replica.node.hostname) span.tag { (replica_text(replica)) } }
                    (widgets::detail(Condition::Warning, &replica.error))
                }
            },
            html! { @for service in &volume.services { div { (widgets::link(View::Service, service)) } } },
            html! { @if let Some(size) = volume.size { (format::size(size)) } },
            last_backup(context, volume),
        ];
        (format!("volume-{}", volume.name), cells)
    });
    table::table(paged.then_some(context), &COLUMNS, rows.collect())
}

fn replica_text(replica: &VolumeReplica) -> String {
    match replica.state.as_str() {
        "eligible" | "behind" => format!("replica, lag {}", replica.lag_text()),
        state => format!("replica, {state}"),
    }
}

fn last_backup(context: &Context, volume: &SwarmVolume) -> Markup {
    let (condition, text) = match volume.backup_state.as_str() {
        "current" => (Condition::Healthy, ""),
        "" => (Condition::Idle, "none"),
        state @ ("off" | "pending") => (Condition::Idle, state),
        state => (Condition::Failing, state),
    };
    html! {
        @if let Some(time) = volume.last_backup { (context.time(time)) }
        (widgets::detail(condition, text))
    }
}
