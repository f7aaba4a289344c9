//! The list of named volumes and the nodes that have their data.

use maud::{Markup, html};
use shoal_api_types::wire::{Condition, VolumeState};

use super::{
    context::Context,
    icons::Icon,
    table::{self, Column},
    widgets::{self, Heading},
};
use crate::location::View;

const COLUMNS: [Column; 5] = [
    Column::new("Volume").sorted("name"),
    Column::text("Status").sorted("condition"),
    Column::name("Home"),
    Column::name("Other copies"),
    Column::name("Services"),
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
            VolumeState::Ready => Condition::Healthy,
            VolumeState::Moving => Condition::Changing,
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
            },
            html! { @for service in &volume.services { div { (widgets::link(View::Service, service)) } } },
        ];
        (format!("volume-{}", volume.name), cells)
    });
    table::table(paged.then_some(context), &COLUMNS, rows.collect())
}
