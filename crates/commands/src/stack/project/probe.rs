//! Looks up a route's host and requests its URL from this machine, as a visitor would.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        crypto::aws_lc_rs,
        pki_types::{CertificateDer, ServerName, UnixTime},
    },
};

/// The timeout for a DNS lookup and for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The most addresses of one host that are checked.
const MAX_ADDRESSES: usize = 16;

/// The result of a probe of one address.
#[derive(Debug)]
pub(super) enum Answer {
    /// The port is open, and no request was sent.
    Connected,
    Status(u16),
    NoConnection(io::Error),
    NoResponse(io::Error),
}

/// The request that follows the connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) host: &'a str,
    pub(super) path: &'a str,
    pub(super) https: bool,
}

/// Returns the sorted addresses of a host, or none if the lookup fails.
pub(super) async fn resolve(host: &str) -> Vec<IpAddr> {
    let found = limited(CONNECT_TIMEOUT, lookup_host((host, 0))).await;
    let mut addresses: Vec<IpAddr> = found.into_iter().flatten().map(|a| a.ip()).collect();
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(MAX_ADDRESSES);
    addresses
}

pub(super) async fn probe(address: SocketAddr, request: Option<Request<'_>>) -> Answer {
    let stream = match limited(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(stream) => stream,
        Err(error) => return Answer::NoConnection(error),
    };
    let Some(request) = request else {
        return Answer::Connected;
    };
    let status = limited(RESPONSE_TIMEOUT, Box::pin(get(stream, request))).await;
    status.map_or_else(Answer::NoResponse, Answer::Status)
}

async fn limited<T>(limit: Duration, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let result = timeout(limit, future).await;
    result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

async fn get(stream: TcpStream, request: Request<'_>) -> io::Result<u16> {
    if !request.https {
        return status(stream, request).await;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    let name = ServerName::try_from(request.host.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await?;
    status(stream, request).await
}

async fn status(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    Request { host, path, .. }: Request<'_>,
) -> io::Result<u16> {
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: shoal-deploy\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.flush().await?;
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await?;
    let code = str::from_utf8(&start[9..])
        .ok()
        .and_then(|code| code.parse().ok());
    code.filter(|_| start.starts_with(b"HTTP/"))
        .ok_or_else(|| io::Error::other("the response is not HTTP"))
}

/// The managers report whether a certificate is valid, and this machine may not trust its CA. The request holds nothing secret,
/// and only the status of the response is used.
#[derive(Debug)]
struct AnyCertificate;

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
        let provider = aws_lc_rs::default_provider();
        provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
