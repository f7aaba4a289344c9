//! Looks up a route's host and requests its URL from this machine, as a visitor would.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use shoal_types::{behavior::Reply, spec::Route};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};

/// The timeout for a DNS lookup and for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The most addresses of one host that are checked.
const MAX_ADDRESSES: usize = 16;
/// The most bytes of a response that are read.
const MAX_RESPONSE: u64 = 128 << 10;

/// The result of a probe of one address.
#[derive(Debug)]
pub enum Answer {
    /// The port is open, and the page was not requested.
    Connected,
    Status(u16),
    /// Another server than a router of this cluster answered, with this status.
    OtherServer(u16),
    /// A proxy asks for a login, so what is behind it is unknown.
    Login,
    /// A router answered, but it has no route for the host and path that it received.
    NoRoute,
    /// A router answered, but it has not received the host's certificate.
    NoCertificate,
    /// The page redirects to its own URL.
    RedirectLoop,
    /// The task refused the request because its port speaks TLS.
    ExpectsTls,
    NoConnection(io::Error),
    NoResponse(io::Error),
}

/// The request that follows the connection.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub host: &'a str,
    pub path: &'a str,
    pub https: bool,
    /// The token that this cluster's routers answer.
    pub token: &'a str,
    /// Whether the page is requested too, which would wake a sleeping service.
    pub wants_page: bool,
}

/// The parts of a response that the checks use.
#[derive(Debug, Default)]
struct Response {
    status: u16,
    /// A router's result, from the header `Shoal-Check` or from the body.
    check: String,
    location: String,
    sets_cookie: bool,
    /// The start of the body, in lowercase. It is read only while [`Self::needs_body`].
    body: String,
}

impl Response {
    /// Returns `None` until `bytes` has the whole head of the final response.
    fn parse(mut bytes: &[u8]) -> io::Result<Option<Self>> {
        loop {
            let mut headers = vec![httparse::EMPTY_HEADER; 256];
            let mut head = httparse::Response::new(&mut headers);
            let parsed = head
                .parse(bytes)
                .map_err(|_| io::Error::other("the response is not HTTP"))?;
            let httparse::Status::Complete(length) = parsed else {
                return Ok(None);
            };
            bytes = &bytes[length..];
            let Some(status @ 200..) = head.code else {
                continue;
            };

            let value = |name: &str| {
                let found = head
                    .headers
                    .iter()
                    .find(|h| h.name.eq_ignore_ascii_case(name));
                found.map(|header| String::from_utf8_lossy(header.value).into_owned())
            };
            let body = String::from_utf8_lossy(bytes).to_ascii_lowercase();
            let in_body = ["ok", "no-route", "no-certificate"]
                .into_iter()
                .find(|result| body.contains(&format!("shoal-check: {result}\n")));
            let check = value("shoal-check").or_else(|| in_body.map(str::to_owned));
            return Ok(Some(Self {
                status,
                check: check.unwrap_or_default(),
                location: value("location").unwrap_or_default(),
                sets_cookie: value("set-cookie").is_some(),
                body,
            }));
        }
    }

    fn redirects_to(
        &self,
        Request {
            host, path, https, ..
        }: Request<'_>,
    ) -> bool {
        let (scheme, port) = if https { ("https", 443) } else { ("http", 80) };
        let urls = [
            format!("{scheme}://{host}{path}"),
            format!("{scheme}://{host}:{port}{path}"),
        ];
        (300..400).contains(&self.status) && urls.contains(&self.location)
    }

    /// A page may be an endless stream, so its body is read only if it explains an error.
    fn needs_body(&self, request: Request<'_>) -> bool {
        if request.wants_page {
            self.status == 400
        } else {
            self.status == 200 && self.check.is_empty()
        }
    }

    /// Any temporary redirect may lead to a login page. A permanent one usually means that a site
    /// has moved, so its target must look like a login.
    fn asks_for_login(&self, request: Request<'_>) -> bool {
        if self.redirects_to(request) {
            return self.sets_cookie;
        }

        match self.status {
            200 => ["type=\"password\"", "type='password'", "type=password"]
                .iter()
                .any(|field| self.body.contains(field)),
            401 | 403 => true,
            302 | 303 | 307 => !self.location.is_empty(),
            301 | 308 => self
                .location
                .to_ascii_lowercase()
                .split(|c: char| !c.is_ascii_alphabetic())
                .any(|word| matches!(word, "login" | "signin" | "auth" | "oauth" | "sso")),
            _ => false,
        }
    }

    /// Interprets the response to the request for a page.
    fn answer(&self, request: Request<'_>) -> Answer {
        // The error pages of nginx, Go, Apache and Tomcat.
        let hints = [
            "to https port",
            "to an https server",
            "ssl-enabled server",
            "requires tls",
        ];
        if self.status == 400 && hints.iter().any(|hint| self.body.contains(hint)) {
            return Answer::ExpectsTls;
        }
        // A page may set a cookie and then reload itself.
        if self.redirects_to(request) && !self.sets_cookie {
            return Answer::RedirectLoop;
        }
        Answer::Status(self.status)
    }
}

/// Returns the sorted addresses of a host, or none if the lookup fails.
pub async fn resolve(host: &str) -> Vec<IpAddr> {
    let found = limited(CONNECT_TIMEOUT, lookup_host((host, 0))).await;
    let mut addresses: Vec<IpAddr> = found.into_iter().flatten().map(|a| a.ip()).collect();
    if addresses.is_empty() {
        addresses.extend(builtin_address(host));
    }

    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(MAX_ADDRESSES);
    addresses
}

/// Browsers and curl resolve `*.localhost` themselves (RFC 6761), but many system resolvers do not.
fn builtin_address(host: &str) -> Option<IpAddr> {
    let is_local = host.rsplit('.').next() == Some("localhost");
    is_local.then_some(Ipv4Addr::LOCALHOST.into())
}

/// Checks that a router of this cluster answers at `ip`, and then requests the page. Returns the
/// last address that was used, and its answer.
pub async fn probe(ip: IpAddr, mut request: Request<'_>) -> (SocketAddr, Answer) {
    let (Ok(answer) | Err(answer)) = Box::pin(visit(ip, &mut request)).await;
    (address(ip, request), answer)
}

async fn visit(ip: IpAddr, request: &mut Request<'_>) -> Result<Answer, Answer> {
    if !request.token.is_empty() {
        // A proxy may forward only the route's path, and the random part bypasses its cache.
        let (prefix, nonce) = (request.path.trim_end_matches('/'), rand::random::<u64>());
        let path = format!("{prefix}/shoal-check-{nonce:x}-{}", request.token);
        let mut check = Request {
            path: &path,
            wants_page: false,
            ..*request
        };
        let mut response = fetch(ip, check).await?;

        // A load balancer may provide HTTPS for an `http://` route.
        let secure = Request {
            https: true,
            ..check
        };
        if !request.https && response.redirects_to(secure) {
            request.https = true;
            check = secure;
            response = fetch(ip, check).await?;
        }
        match response.check.as_str() {
            "" if response.asks_for_login(check) => return Err(Answer::Login),
            "" => return Err(Answer::OtherServer(response.status)),
            "no-route" => return Err(Answer::NoRoute),
            "no-certificate" => return Err(Answer::NoCertificate),
            _ => {}
        }
    } else if !request.wants_page {
        connect(ip, *request).await?;
    }

    if !request.wants_page {
        return Ok(Answer::Connected);
    }
    Ok(fetch(ip, *request).await?.answer(*request))
}

fn address(ip: IpAddr, request: Request<'_>) -> SocketAddr {
    SocketAddr::new(ip, if request.https { 443 } else { 80 })
}

async fn connect(ip: IpAddr, request: Request<'_>) -> Result<TcpStream, Answer> {
    let connected = limited(CONNECT_TIMEOUT, TcpStream::connect(address(ip, request))).await;
    connected.map_err(Answer::NoConnection)
}

async fn fetch(ip: IpAddr, request: Request<'_>) -> Result<Response, Answer> {
    let stream = connect(ip, request).await?;
    let response = limited(RESPONSE_TIMEOUT, Box::pin(get(stream, request, ""))).await;
    response.map_err(Answer::NoResponse)
}

async fn limited<T>(limit: Duration, future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let result = timeout(limit, future).await;
    result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Requests `path` from a task of `route` as the router would.
pub(crate) async fn backend_reply(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    route: &Route,
    path: &str,
) -> io::Result<Reply> {
    let host = &route.host.replacen('*', "ready", 1);
    let scheme = if route.https { "https" } else { "http" };
    let headers = format!("X-Forwarded-Host: {host}\r\nX-Forwarded-Proto: {scheme}\r\n");

    let request = Request {
        host,
        path,
        https: route.proxy.tls,
        token: "",
        wants_page: true,
    };
    let Response {
        status,
        location,
        sets_cookie,
        ..
    } = limited(RESPONSE_TIMEOUT, Box::pin(get(stream, request, &headers))).await?;
    Ok(Reply {
        status,
        location,
        sets_cookie,
    })
}

/// Each of the further `headers` ends with a line break.
async fn get(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<'_>,
    headers: &str,
) -> io::Result<Response> {
    if !request.https {
        return exchange(stream, request, headers).await;
    }
    // The managers report whether a certificate is valid, and this machine may not trust its CA. The
    // request holds nothing secret, and the response only decides what is reported.
    let config = shoal_tls::unverified().with_no_client_auth();
    let name = ServerName::try_from(request.host.to_owned()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await?;
    exchange(stream, request, headers).await
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<'_>,
    headers: &str,
) -> io::Result<Response> {
    let Request { host, path, .. } = request;
    let head = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}User-Agent: shoal-deploy\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await?;
    stream.flush().await?;

    let (mut stream, mut bytes) = (stream.take(MAX_RESPONSE), Vec::with_capacity(4096));
    loop {
        let read = stream.read_buf(&mut bytes).await;
        let is_open = matches!(read, Ok(1..));
        match (Response::parse(&bytes)?, read) {
            (Some(response), _) => {
                if !is_open || !response.needs_body(request) {
                    return Ok(response);
                }
            }
            (None, Ok(0)) => return Err(io::ErrorKind::UnexpectedEof.into()),
            (None, Ok(_)) => {}
            (None, Err(error)) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    const CHECK: Request<'static> = Request {
        host: "a.test",
        path: "/check",
        https: true,
        token: "token",
        wants_page: false,
    };

    #[tokio::test]
    async fn a_router_is_recognised_by_its_header_or_its_body() {
        for (header, body, expected) in [
            ("Shoal-Check: ok", "", "ok"),
            ("Via: proxy", "shoal-check: ok\n", "ok"),
            ("Via: proxy", "shoal-check: no-route\n", "no-route"),
            (
                "Via: proxy",
                "shoal-check: no-certificate\n",
                "no-certificate",
            ),
            (
                "Transfer-Encoding: chunked",
                "10\r\nshoal-check: ok\n\r\n0\r\n\r\n",
                "ok",
            ),
            ("Server: other", "ok\n", ""),
            ("Server: echo", "GET /shoal-check-1-token\n", ""),
        ] {
            // The body arrives in a later read than the head.
            let head = format!("HTTP/1.1 200 OK\r\n{header}\r\n\r\n");
            let reader = AsyncReadExt::chain(head.as_bytes(), body.as_bytes());
            let stream = tokio::io::join(reader, tokio::io::sink());

            let response = exchange(stream, CHECK, "").await.unwrap();
            assert_eq!(response.check, expected, "{head}{body}");
        }
    }

    #[test]
    fn only_localhost_names_have_a_builtin_address() {
        let loopback = Some(Ipv4Addr::LOCALHOST.into());

        assert_eq!(builtin_address("shop.localhost"), loopback);
        assert_eq!(builtin_address("localhost.test"), None);
        assert_eq!(builtin_address("notlocalhost"), None);
    }

    #[test]
    fn a_login_is_told_from_another_site() {
        for (head, expected) in [
            ("401 A", true),
            ("403 A", true),
            ("302 A\r\nLocation: https://login.test/?rd=a.test", true),
            ("302 A\r\nLocation: https://id.test/", true),
            ("303 A\r\nLocation: /start", true),
            ("301 A\r\nLocation: /Login", true),
            ("301 A\r\nLocation: https://espresso.test/", false),
            ("302 A\r\nLocation: https://a.test/check", false),
            ("302 A", false),
            ("404 A", false),
            ("200 A\r\n\r\n<input TYPE=\"password\">", true),
            ("200 A\r\n\r\n<h1>Welcome</h1>", false),
        ] {
            let text = format!("HTTP/1.1 {head}\r\n\r\n");
            let response = Response::parse(text.as_bytes()).unwrap().unwrap();
            assert_eq!(response.asks_for_login(CHECK), expected, "{text}");
        }
    }

    #[test]
    fn a_page_is_judged_by_its_status_location_and_body() {
        let request = Request {
            host: "a.test",
            path: "/",
            https: true,
            token: "",
            wants_page: true,
        };
        for (head, body, expected) in [
            ("301 A\r\nLocation: https://a.test/", "", "RedirectLoop"),
            ("308 A\r\nlocation: https://a.test:443/", "", "RedirectLoop"),
            ("302 A\r\nLocation: https://a.test/login", "", "Status(302)"),
            (
                "302 A\r\nLocation: https://a.test/\r\nSet-Cookie: a=b",
                "",
                "Status(302)",
            ),
            ("400 A", "plain HTTP was sent to HTTPS port", "ExpectsTls"),
            ("400 A", "a parameter is missing", "Status(400)"),
            ("103 A\r\n\r\nHTTP/1.1 500 A", "", "Status(500)"),
        ] {
            let text = format!("HTTP/1.1 {head}\r\n\r\n{body}");
            let response = Response::parse(text.as_bytes()).unwrap().unwrap();
            assert_eq!(
                format!("{:?}", response.answer(request)),
                expected,
                "{text}"
            );
        }
    }
}
