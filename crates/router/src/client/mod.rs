//! The client's side of the router: connections and requests.

pub(crate) mod body;
mod id;
pub(crate) mod proxy_protocol;
pub(crate) mod query;
pub(crate) mod registry;
pub(crate) mod request;
pub(crate) mod tls;
pub(crate) mod transport;
pub(crate) mod upload;
pub(crate) mod window;
