//! TLS to backends that accept nothing else.
//!
//! The certificate is not verified. Such servers create their own, and the table identifies a
//! backend by its address.

use std::io;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// A stream to a backend, without or with TLS.
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Performs the handshake. `host` is sent as the server name if it is a valid one.
pub(crate) async fn handshake(socket: TcpStream, host: &str, http2: bool) -> io::Result<Stream> {
    let mut config = shoal_tls::unverified().with_no_client_auth();
    let protocol = if http2 { "h2" } else { "http/1.1" };
    config.alpn_protocols = vec![protocol.into()];
    config.resumption = Resumption::disabled();

    let address = ServerName::from(socket.peer_addr()?.ip());
    let name = ServerName::try_from(host.to_owned()).unwrap_or(address);
    let connector = TlsConnector::from(Arc::new(config));
    let stream = Box::pin(connector.connect(name, socket)).await?;
    Ok(Either::Right(Box::new(stream)))
}
