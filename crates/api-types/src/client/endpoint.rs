//! The address of a daemon.

use std::{fmt, io, path::PathBuf, str::FromStr, sync::Arc};

use futures_util::future::BoxFuture;

use super::{
    connection::{Connection, connect_tcp},
    pinned,
    tls::TlsFiles,
};
use crate::wire::AccessToken;

/// A daemon address, in the format of `DOCKER_HOST`.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum Endpoint {
    /// `unix:///path`.
    #[display("unix://{}", _0.display())]
    Unix(PathBuf),
    /// `tcp://host:port` or `http://host:port`; the port defaults to 2375.
    #[display("tcp://{_0}")]
    Tcp(String),
    /// `tcp://host:port`, when certificates are given.
    #[display("tcp://{_0}")]
    Tls(String, TlsFiles),
    /// `tcp://host:port`, when a token is given. Each request carries the token. Commas separate
    /// the addresses of several managers.
    #[display("tcp://{_0}")]
    Token(String, Box<AccessToken>),
    /// A transport that the caller provides, such as SSH.
    #[display("{_0}")]
    Custom(Arc<dyn Dialer>),
}

/// Opens connections to a daemon. It is displayed as the daemon's address, and its errors are shown to users unchanged.
pub trait Dialer: fmt::Debug + fmt::Display + Send + Sync {
    fn dial(&self) -> BoxFuture<'_, io::Result<Connection>>;

    /// Returns whether connections are slow to open, so that calls should share one.
    fn is_remote(&self) -> bool {
        false
    }
}

impl PartialEq for dyn Dialer {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other)
    }
}

impl Eq for dyn Dialer {}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a daemon address: expected unix:///path, tcp://host:port or ssh://user@host"
)]
pub struct ParseEndpointError {
    text: String,
}

impl FromStr for Endpoint {
    type Err = ParseEndpointError;

    fn from_str(text: &str) -> Result<Self, ParseEndpointError> {
        let error = || ParseEndpointError {
            text: text.to_owned(),
        };
        if let Some(path) = text.strip_prefix("unix://") {
            return if path.is_empty() {
                Err(error())
            } else {
                Ok(Self::Unix(path.into()))
            };
        }
        let address = text
            .strip_prefix("tcp://")
            .or_else(|| text.strip_prefix("http://"));
        let address = address
            .map(|a| a.trim_end_matches('/'))
            .filter(|a| !a.is_empty());
        let address = address.filter(|a| !a.contains('/')).ok_or_else(error)?;
        let has_port = address.rsplit_once(':').is_some_and(|(host, port)| {
            port.parse::<u16>().is_ok() && (!host.contains(':') || host.ends_with(']'))
        });
        Ok(Self::Tcp(if has_port {
            address.to_owned()
        } else {
            format!("{address}:2375")
        }))
    }
}

impl Endpoint {
    pub async fn connect(&self) -> io::Result<Connection> {
        Ok(Connection(match self {
            #[cfg(unix)]
            Self::Unix(path) => Box::pin(tokio::net::UnixStream::connect(path).await?),
            #[cfg(not(unix))]
            Self::Unix(_) => return Err(io::ErrorKind::Unsupported.into()),
            Self::Tcp(address) => Box::pin(connect_tcp(address).await?),
            Self::Tls(address, files) => Box::pin(files.connect(address).await?),
            Self::Token(address, token) => Box::pin(pinned::connect(address, token).await?),
            Self::Custom(dialer) => dialer.dial().await?.0,
        }))
    }

    /// Like [`Self::connect`], but the connection fails if the daemon's host stops answering.
    /// A dialer has its own means, such as SSH's keepalive messages.
    pub(super) async fn connect_watched(&self) -> io::Result<Connection> {
        let Self::Token(address, token) = self else {
            return self.connect().await;
        };

        let stream = pinned::connect(address, token).await?;
        #[cfg(target_os = "linux")]
        super::connection::watch_peer(stream.get_ref().0)?;
        Ok(Connection::new(stream))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_host_forms_are_understood() {
        assert_eq!(
            "unix:///run/s.sock".parse(),
            Ok(Endpoint::Unix("/run/s.sock".into()))
        );
        assert_eq!("tcp://h:1".parse(), Ok(Endpoint::Tcp("h:1".into())));
        assert_eq!("tcp://h".parse(), Ok(Endpoint::Tcp("h:2375".into())));
        assert_eq!(
            "tcp://[::1]:9/".parse(),
            Ok(Endpoint::Tcp("[::1]:9".into()))
        );
        for bad in [
            "",
            "unix://",
            "tcp://",
            "ssh://h",
            "/run/s.sock",
            "tcp://h/x",
        ] {
            assert!(bad.parse::<Endpoint>().is_err(), "{bad}");
        }
    }
}
