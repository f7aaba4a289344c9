//! The HTTP server.
//!
//! A request passes `listen`, `version` and `router`, which looks it up in `routes::table`, authorizes it, and either calls the
//! handler or forwards the request through `leader_proxy` or `node_proxy`.

mod access;
mod api;
mod backend;
mod body;
mod connection_limit;
mod drain;
mod engine_errors;
mod error;
mod events;
mod filters;
mod find;
mod first_line;
mod forward;
mod hijack;
mod list;
mod listen;
mod logs;
mod names;
#[cfg(test)]
mod openapi;
mod progress;
mod query;
mod request_counts;
mod route;
mod router;
mod routes;
mod stream;
mod upgrade;
mod version;
mod workers;

pub use self::{
    access::audit::Peer,
    api::Api,
    backend::Backend,
    listen::{Listener, RoutedPage, serve, serve_stream, serve_tokens},
    routes::updates::NodeRegistries,
    workers::is_serving_client,
};
