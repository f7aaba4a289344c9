//! The page's HTTP server.

mod details;
mod guard;
mod live;
mod load;
mod local;
mod log_search;
mod logs;
mod perform;
mod response;
mod sessions;
mod shell;
mod site;
#[cfg(test)]
mod tests;

pub use self::{
    local::LocalServer,
    response::Body,
    site::{Site, is_page_path},
};
