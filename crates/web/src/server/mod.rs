//! The page's HTTP server.

mod attempts;
mod details;
mod entrance;
mod guard;
mod live;
mod load;
mod local;
mod log_search;
mod logs;
mod perform;
mod provider;
mod response;
mod sessions;
mod shell;
mod site;
mod submit;
#[cfg(test)]
mod tests;

pub use self::{
    local::LocalServer,
    provider::{Attempt, Gate},
    response::Body,
    site::{Site, is_page_path},
};
