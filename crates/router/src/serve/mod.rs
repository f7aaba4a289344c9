//! The request path, from the listeners to the response body. Each connection stays on one thread.

pub(crate) mod accept;
mod checks;
mod connection;
mod forward;
mod local;
mod response;
pub(crate) mod thread;
mod tunnel;
