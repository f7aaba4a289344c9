//! The backend's side of the router: connections, their pool, and responses.

pub(crate) mod connection;
pub(crate) mod framing;
pub(crate) mod http1;
pub(crate) mod http2;
pub(crate) mod pool;
pub(crate) mod reuse;
pub(crate) mod tls;
