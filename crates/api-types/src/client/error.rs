//! The errors of API calls.

use std::io;

use http::{Method, StatusCode};

use super::endpoint::Endpoint;
use crate::wire::{ErrorBody, FrameError, json::ReadError};

pub(super) type Result<T> = std::result::Result<T, ClientError>;

/// Why an API call failed. The messages are written for users of the command line.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error(transparent)]
    Release(#[from] shoal_types::release::Unsupported),
    /// The daemon responded with an error.
    #[error("{}", body.message)]
    Refused {
        status: StatusCode,
        body: Box<ErrorBody>,
    },
    #[error("a name or ID cannot be empty")]
    EmptyName,
    #[error("a name or filter is too long: together they may have about 65,000 bytes")]
    LongName,
    #[error("Cannot connect to the Shoal daemon at {endpoint}{}", advice(.endpoint, .source))]
    Unreachable {
        endpoint: Endpoint,
        #[source]
        source: io::Error,
    },
    #[error(
        "permission denied while trying to connect to the Shoal daemon socket at {endpoint}. Run this as root or join the group that owns the socket (the daemon's --group)"
    )]
    Forbidden { endpoint: Endpoint },
    /// The error of a [`Dialer`](super::Dialer).
    #[error(transparent)]
    Dial(io::Error),
    #[error("failed to connect to {endpoint} with TLS: {source}")]
    Tls {
        endpoint: Endpoint,
        #[source]
        source: io::Error,
    },
    #[error(
        "the daemon at {endpoint} rejected the TLS connection ({alert:?}). Check that its CA has signed the client certificate (--tlscert)"
    )]
    Rejected {
        endpoint: Endpoint,
        alert: rustls::AlertDescription,
    },
    #[error("error during connect: {method} {path}: {source}")]
    Transport {
        method: Method,
        path: String,
        #[source]
        source: hyper::Error,
    },
    #[error("unable to upgrade to tcp, received {}", .0.as_u16())]
    NotUpgraded(StatusCode),
    #[error("connection to the daemon lost: {0}")]
    Lost(#[source] hyper::Error),
    #[error("failed to decode the daemon's response: {0}")]
    Decode(#[from] ReadError),
    #[error("failed to decode the daemon's response: a message is longer than {limit} bytes")]
    TooLong { limit: usize },
    #[error(transparent)]
    Frame(#[from] FrameError),
}

fn advice(endpoint: &Endpoint, error: &io::Error) -> String {
    match endpoint {
        Endpoint::Token(..) => format!(
            ": {error}\nIf that server was replaced, set SHOAL_HOST to the managers that \"shoal ci status\" \
             lists, separated by commas. Otherwise, check that the firewalls admit this port"
        ),
        _ => ". Is the daemon running? Start it with: shoal daemon".to_owned(),
    }
}

impl ClientError {
    /// Converts an error of [`Endpoint::connect`].
    pub fn connect(endpoint: Endpoint, source: io::Error) -> Self {
        match (&endpoint, source.kind()) {
            (Endpoint::Custom(_), _) => Self::Dial(source),
            (
                Endpoint::Tls(..) | Endpoint::Token(..),
                io::ErrorKind::InvalidData | io::ErrorKind::Other,
            ) => Self::Tls { endpoint, source },
            (_, io::ErrorKind::PermissionDenied) => Self::Forbidden { endpoint },
            _ => Self::Unreachable { endpoint, source },
        }
    }

    /// The HTTP status, if the daemon responded with an error.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(status.as_u16()),
            _ => None,
        }
    }

    pub fn is_not_found(&self) -> bool {
        self.status() == Some(404)
    }
}
