//! TLS to backends that accept nothing else.
//!
//! The certificate is not verified. Such servers create their own, and the table identifies a
//! backend by its address.

use std::io;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// A stream to a backend, without or with TLS.
pub(crate) type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// Performs the handshake. `host` is sent as the server name if it is a valid one.
pub(crate) async fn handshake(socket: TcpStream, host: &str, http2: bool) -> io::Result<Stream> {
    let provider = default_provider();
    let verifier = AnyCertificate(
        provider
            .signature_verification_algorithms
            .supported_schemes(),
    );
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    let protocol = if http2 { "h2" } else { "http/1.1" };
    config.alpn_protocols = vec![protocol.into()];
    config.resumption = Resumption::disabled();

    let address = ServerName::from(socket.peer_addr()?.ip());
    let name = ServerName::try_from(host.to_owned()).unwrap_or(address);
    let connector = TlsConnector::from(Arc::new(config));
    let stream = Box::pin(connector.connect(name, socket)).await?;
    Ok(Either::Right(Box::new(stream)))
}

/// Also skips the signatures. They prove nothing about an unverified key, and checking them would
/// refuse the X.509 version 1 certificates that some images create.
#[derive(Debug)]
struct AnyCertificate(Vec<SignatureScheme>);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
