//! Checks whether a name leads to the cluster's routers, without using the CA's rate limits.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use shoal_types::text::without_error_numbers;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{BoxFuture, dns::Resolver};

const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ADDRESSES: usize = 16;
const MAX_RESPONSE: u64 = 4096;

/// The result of a [`probe`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
    /// All addresses of the name lead to a router.
    Router,
    /// The name has no address, or the resolver failed with `error`.
    Unresolved { error: Option<String> },
    /// This address of the name does not lead to a router.
    Missed {
        address: IpAddr,
        /// The error of the connection to port 80; `None` if another server responded.
        error: Option<String>,
        /// Whether port 443 accepts connections although port 80 does not.
        only_https: bool,
    },
}

/// Requests the HTTP-01 path of `token` from each address of `host`, and expects `response`.
pub fn probe<'a>(
    resolver: &'a Resolver,
    host: &'a str,
    token: &'a str,
    response: &'a str,
) -> BoxFuture<'a, Reach> {
    Box::pin(async move {
        let addresses = match resolver.addresses(host).await {
            Ok(addresses) => addresses,
            Err(error) => {
                let error = Some(error.message);
                return Reach::Unresolved { error };
            }
        };
        let request = format!(
            "GET /.well-known/acme-challenge/{token} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
        );
        let mut reach = Reach::Unresolved { error: None };
        for address in addresses.into_iter().take(MAX_ADDRESSES) {
            let fetched = timeout(TIMEOUT, fetch((address, 80).into(), &request)).await;
            let error = match fetched.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(body) if String::from_utf8_lossy(&body).contains(response) => {
                    reach = Reach::Router;
                    continue;
                }
                Ok(_) => None,
                // IPv4 addresses come first. A leader without IPv6 cannot check the others.
                Err(error)
                    if reach == Reach::Router && address.is_ipv6() && lacks_route(&error) =>
                {
                    break;
                }
                Err(error) => Some(without_error_numbers(&error.to_string())),
            };
            let https = timeout(TIMEOUT, TcpStream::connect((address, 443)));
            let only_https = error.is_some() && matches!(https.await, Ok(Ok(_)));
            return Reach::Missed {
                address,
                error,
                only_https,
            };
        }
        reach
    })
}

fn lacks_route(error: &io::Error) -> bool {
    use io::ErrorKind::{AddrNotAvailable, NetworkUnreachable};
    matches!(error.kind(), AddrNotAvailable | NetworkUnreachable)
}

async fn fetch(address: SocketAddr, request: &str) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE).read_to_end(&mut response).await?;
    Ok(response)
}
