//! A typed client for the Engine API, over a Unix socket, TCP or TLS.
//!
//! Each method of [`Client`] returns a [`Call`], which is sent when it is awaited. Calls over SSH or with a
//! token share one connection. A stream never blocks another call, and dropping it tells the daemon to stop producing it.

mod addresses;
mod call;
mod calls;
mod connection;
mod editable;
mod endpoint;
mod error;
mod options;
mod pinned;
mod pool;
mod stream;
mod tls;

pub use self::{
    call::{API_VERSION, Call, Client},
    connection::{Connection, Hijacked, HijackedReader, HijackedWriter},
    editable::Editable,
    endpoint::{Dialer, Endpoint, ParseEndpointError},
    error::ClientError,
    options::{DataKind, EventOptions, Filters, LogOptions, LogSearch},
    stream::{ByteStream, JsonStream, LogFrames, PendingExit},
    tls::TlsFiles,
};
