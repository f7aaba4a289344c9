//! The data and permissions that every loaded view needs.

use maud::{Markup, html};
use shoal_api_types::wire;
use shoal_types::object::AccessRole;

use super::{
    format,
    page::{Data, Frame},
};
use crate::location::Location;

pub(super) struct Context<'a> {
    pub(super) location: &'a Location,
    pub(super) viewer: &'a wire::Identity,
    pub(super) data: &'a Data,
    pub(super) overview: &'a wire::Overview,
}

impl<'a> Context<'a> {
    pub(super) fn new(frame: &'a Frame, data: &'a Data) -> Self {
        Self {
            location: &frame.location,
            viewer: &frame.viewer,
            data,
            overview: &data.overview,
        }
    }

    /// Whether the viewer's role includes `role`. This only hides controls; the API decides.
    pub(super) fn has_role(&self, role: AccessRole) -> bool {
        self.viewer.role >= role
    }

    /// The daemon's time in seconds since the epoch.
    pub(super) fn now(&self) -> i64 {
        format::seconds(self.overview.now)
    }

    /// Renders a time relative to the daemon's clock, with the exact time as a tooltip.
    pub(super) fn time(&self, time: wire::Time) -> Markup {
        html! {
            @if let Some(at) = time.to_jiff() {
                time datetime=(at.strftime("%FT%TZ")) title=(at.strftime("%F %T UTC")) {
                    // The overview, which has that clock, can be a few seconds older than other data.
                    @let seconds = at.as_second() - self.now();
                    (format::relative(if seconds <= 6 { seconds.min(0) } else { seconds }))
                }
            }
        }
    }
}
