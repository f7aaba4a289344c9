//! The list of problems and the overview. Docker lacks these endpoints.

mod handlers;
mod page;
mod projects;
mod rows;
mod scope;
mod tables;

pub(super) use self::handlers::{overview, problems};
