//! An HTTP/1.1 reverse proxy over a stream to another node. Bodies and upgraded connections stream in both directions.

use std::pin::pin;

use axum::{body::Body, extract::Request, response::Response};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use hyper::{
    client::conn::http1,
    upgrade::{self, OnUpgrade},
};
use hyper_util::rt::TokioIo;
use shoal_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes};

use crate::server::version::ApiVersion;

/// Set by a manager to ask the leader to forward the request to the named node.
pub(in crate::server) const ON_NODE: HeaderName = HeaderName::from_static("x-shoal-node");

/// The buffer for each direction of an upgraded connection.
const SPLICE_BUFFER: usize = 256 << 10;

/// Headers that describe one connection (RFC 9110, 7.6.1) or the framing of a body.
const HOP_BY_HOP: [HeaderName; 8] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::EXPECT,
    header::HOST,
    header::TE,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    HeaderName::from_static("keep-alive"),
];

/// Sends `request` over `stream` and returns the response as soon as its head has arrived.
///
/// [`ON_NODE`] is set to `on_node`; a value from the client is never forwarded.
pub(in crate::server) async fn send(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request,
    on_node: Option<NodeId>,
) -> hyper::Result<Response> {
    let (mut parts, body) = request.into_parts();
    let client = parts.extensions.remove::<OnUpgrade>();
    let mut outgoing = Request::new(body);
    *outgoing.method_mut() = parts.method;
    let version: Option<&ApiVersion> = parts.extensions.get();
    *outgoing.uri_mut() = versioned(&parts.uri, version);
    let headers = outgoing.headers_mut();
    *headers = parts.headers;
    remove_hop_by_hop(headers, client.is_some());
    let host = HeaderValue::from_static("api.shoal.localhost");
    headers.insert(header::HOST, host);
    headers.remove(ON_NODE);
    if let Some(Ok(node)) = on_node.map(|node| HeaderValue::from_str(node.as_str())) {
        headers.insert(ON_NODE, node);
    }

    let mut response = exchange(stream, outgoing).await?;
    let is_upgraded = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    remove_hop_by_hop(response.headers_mut(), is_upgraded);
    if !is_upgraded {
        return Ok(response);
    }
    let server = upgrade::on(&mut response);
    if let Some(client) = client {
        tokio::spawn(splice(server, client));
    }
    Ok(response.map(|_| Body::empty()))
}

/// Returns the response head. A task drives the connection until the body is read or dropped.
async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request,
) -> hyper::Result<Response> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut connection = Box::pin(connection.with_upgrades());
    let mut ended = false;
    let mut sending = pin!(sender.send_request(request));
    let response = loop {
        // Cancel-safe: both futures are polled again where they stopped.
        tokio::select! {
            response = &mut sending => break response?,
            _end = &mut connection, if !ended => ended = true,
        }
    };
    if !ended {
        tokio::spawn(connection);
    }
    Ok(response.map(Body::new))
}

/// Copies between two upgraded connections. Each direction closes independently.
async fn splice(server: OnUpgrade, client: OnUpgrade) {
    if let Ok((server, client)) = tokio::try_join!(server, client) {
        let (mut server, mut client) = (TokioIo::new(server), TokioIo::new(client));
        if let Err(error) =
            copy_bidirectional_with_sizes(&mut server, &mut client, SPLICE_BUFFER, SPLICE_BUFFER)
                .await
        {
            tracing::debug!(%error, "failed to forward an upgraded connection");
        }
    }
}

fn remove_hop_by_hop(headers: &mut HeaderMap, keep_upgrade: bool) {
    let protocol = headers.remove(header::UPGRADE).filter(|_| keep_upgrade);
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
    if let Some(protocol) = protocol {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
}

/// Returns the path and query of `uri`, with the version prefix that the client sent.
fn versioned(uri: &Uri, version: Option<&ApiVersion>) -> Uri {
    let target = uri.path_and_query().map_or("/", |target| target.as_str());
    let prefix = version.map(|version| format!("/v{version}"));
    let target = prefix.unwrap_or_default() + target;
    target.parse().unwrap_or_else(|_| uri.clone())
}

/// Returns `path`, which must be escaped already, with the query of `uri`.
pub(in crate::server) fn with_path(uri: &Uri, path: &str) -> Uri {
    let target = match uri.query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    target.parse().unwrap_or_else(|_| uri.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::version::MAX;

    #[test]
    fn a_forwarded_request_keeps_its_api_version() {
        let uri = Uri::from_static("http://host/containers/web.1/logs?stdout=1&tail=5");
        let uri = with_path(&uri, "/containers/0707/logs");
        let expected = "/containers/0707/logs?stdout=1&tail=5";
        assert_eq!(versioned(&uri, None), expected);
        assert_eq!(versioned(&uri, Some(&MAX)), *format!("/v{MAX}{expected}"));
    }
}
