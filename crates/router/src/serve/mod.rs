//! The request path, from the listeners to the response body. Each connection stays on one thread.

pub(crate) mod accept;
mod access;
mod checks;
mod compress;
mod connection;
mod dispatch;
mod encoder;
mod forward;
mod forward_auth;
mod http2;
mod local;
mod login_cookies;
mod phases;
mod response;
mod stand_in;
pub(crate) mod thread;
mod tunnel;
