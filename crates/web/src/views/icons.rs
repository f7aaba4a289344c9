//! Icons, as stroked paths on a 16 by 16 grid.

use maud::{Markup, Render, html};

#[derive(Clone, Copy)]
pub(super) struct Icon(&'static str);

impl Icon {
    pub(super) const OVERVIEW: Self = Self("M1.5 8.5h3l2-5.5 3 10 2-4.5h3");
    pub(super) const STACK: Self = Self("M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3");
    pub(super) const SERVICE: Self =
        Self("M8 1.7l5.5 3v6.6l-5.5 3-5.5-3V4.7zM2.7 4.9L8 7.8l5.3-2.9M8 7.8v6.3");
    pub(super) const ROUTE: Self =
        Self("M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8h12M8 2c-3.3 3.3-3.3 8.7 0 12 3.3-3.3 3.3-8.7 0-12");
    pub(super) const NODE: Self = Self("M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h.5M4.5 11.25h.5");
    pub(super) const VOLUME: Self = Self(
        "M2.5 4a5.5 2 0 1 0 11 0 5.5 2 0 1 0-11 0v8a5.5 2 0 0 0 11 0V4M2.5 8a5.5 2 0 0 0 11 0",
    );
    pub(super) const CLOCK: Self = Self("M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8M8 4.8V8l2.2 1.4");
    pub(super) const EVENT: Self = Self("M2.3 4h.4M2.3 8h.4M2.3 12h.4M6 4h8M6 8h8M6 12h5");
    pub(super) const BELL: Self = Self("M4 11V6.5a4 4 0 0 1 8 0V11l1.3 1.2H2.7zM6.7 14.3h2.6");
    pub(super) const PERSON: Self =
        Self("M5.3 5a2.7 2.7 0 1 0 5.4 0 2.7 2.7 0 1 0-5.4 0M3 14c.3-5 9.7-5 10 0");
    pub(super) const GOOD: Self = Self("M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8M5.5 8.2l1.8 1.8 3.2-3.7");
    pub(super) const WARNING: Self = Self("M8 2.2l6.3 11.3H1.7zM8 6.7v2.8M8 11.5v.1");
    pub(super) const CRITICAL: Self = Self("M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8M8 5v3.3M8 10.9v.1");
    pub(super) const SEARCH: Self =
        Self("M2.5 7a4.5 4.5 0 1 0 9 0 4.5 4.5 0 1 0-9 0M10.3 10.3l3.2 3.2");
    pub(super) const COPY: Self = Self("M6 6h7.5v7.5H6zM3.5 10h-1V2.5H10v1");
    pub(super) const CHECK: Self = Self("M3.5 8.5l3 3 6-7");
    pub(super) const CLOSE: Self = Self("M4 4l8 8M12 4l-8 8");
    pub(super) const SHELL: Self = Self("M3 4.5L6.5 8 3 11.5M8.5 12H13");
    pub(super) const SCALE: Self = Self("M5 6l3-3 3 3M5 10l3 3 3-3");
    pub(super) const RESTART: Self = Self("M13.2 9a5.3 5.3 0 1 1-1.4-4.7L13.5 6M13.5 2.5V6H10");
    pub(super) const ROLL_BACK: Self = Self("M5.5 3l-3 3 3 3M2.5 6H10a3.5 3.5 0 0 1 0 7H7");
    pub(super) const RUN: Self = Self("M4.5 3l8 5-8 5z");
    pub(super) const DRAIN: Self = Self("M8 3l5 6H3zM3 12.5h10");
    pub(super) const DOWNLOAD: Self = Self("M8 2.5V10M5 7.2l3 3 3-3M3 13.5h10");
    pub(super) const SIGN_OUT: Self = Self("M6 2.5H3v11h3M7 8h7M11.5 5.5L14 8l-2.5 2.5");
}

impl Render for Icon {
    fn render(&self) -> Markup {
        html! { svg.icon viewBox="0 0 16 16" aria-hidden="true" { path d=(self.0) {} } }
    }
}
