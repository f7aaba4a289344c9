//! The HTML of the page. Every view is a pure function of API types.
//!
//! `maud` escapes every interpolated value, and no view uses `PreEscaped`. The content security policy forbids inline styles, so
//! meters and charts are SVG elements whose sizes are attributes.

mod actions;
mod alerts;
mod banners;
mod chart;
mod context;
mod deployments;
mod events;
mod format;
mod forms;
mod icons;
mod layout;
mod nodes;
mod operation;
mod output;
mod overview;
mod page;
mod points;
mod problems;
mod requests;
mod review;
mod routes;
mod runs;
mod service;
mod services;
mod stacks;
mod table;
mod tasks;
mod team;
#[cfg(test)]
mod tests;
mod updates;
mod volumes;
mod widgets;

pub(crate) use self::{
    events::is_listed,
    layout::{body, document, notice, sign_in},
    output::log_line,
    page::{Data, Details, Frame, LogLine, Page, Points, SignIn},
    review::reply,
};
