//! The validation of a request head, and the headers that a backend receives.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv6Addr};

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Version};

use super::id::{self, RequestId};
use crate::failure::Failure;
use crate::routing::path;
use crate::routing::snapshot::Snapshot;

static X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static X_REQUEST_ID: HeaderName = HeaderName::from_static(id::HEADER);
static X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Returns the elements of a comma-separated header value.
pub(crate) fn elements(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|&byte| byte == b',').map(<[u8]>::trim_ascii)
}

/// Returns whether a header's value starts with the lowercase `prefix`, in any case.
pub(crate) fn starts_with(value: Option<&HeaderValue>, prefix: &str) -> bool {
    let start = value.and_then(|value| value.as_bytes().get(..prefix.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

/// Returns whether a comma-separated header has `element`, in any case.
pub(crate) fn lists(headers: &HeaderMap, name: &HeaderName, element: &str) -> bool {
    let lines = headers.get_all(name).into_iter();
    let mut all = lines.flat_map(|line| elements(line.as_bytes()));
    all.any(|listed| listed.eq_ignore_ascii_case(element.as_bytes()))
}

/// A request head and its origin.
pub(crate) struct Head {
    pub(crate) parts: Parts,
    pub(crate) id: RequestId,
    /// The client's address. Behind trusted proxies, it comes from `X-Forwarded-For`.
    pub(crate) client: IpAddr,
    /// Whether the client used HTTPS, to the router or to a trusted proxy.
    pub(crate) secure: bool,
    /// Whether the peer is a trusted proxy.
    trusted: bool,
}

/// The host and path that a request names.
pub(crate) struct Location<'a> {
    /// The host and port as the client wrote them.
    pub(crate) authority: &'a str,
    /// The lowercase host without a port or a trailing dot.
    pub(crate) host: Cow<'a, str>,
    /// The normalized path.
    pub(crate) path: Cow<'a, str>,
}

impl Head {
    pub(crate) fn new(parts: Parts, peer: IpAddr, tls: bool, snapshot: &Snapshot) -> Self {
        let trusted = snapshot.trusts(peer);
        let (mut client, mut secure) = (peer, tls);
        if trusted {
            if let Some(proto) = parts.headers.get(&X_FORWARDED_PROTO) {
                // Traefik sends `wss` with a WebSocket.
                secure = starts_with(Some(proto), "https") || starts_with(Some(proto), "wss");
            }
            // Each proxy appends its peer, so entries before the last untrusted one may be forged.
            let lines = parts.headers.get_all(&X_FORWARDED_FOR).into_iter();
            for entry in lines.flat_map(|line| elements(line.as_bytes())).rev() {
                client = parse_address(entry);
                if !snapshot.trusts(client) {
                    break;
                }
            }
        }
        let sent = parts.headers.get(&X_REQUEST_ID);
        Self {
            id: sent.map_or_else(RequestId::new, RequestId::sent),
            parts,
            client,
            secure,
            trusted,
        }
    }

    /// Returns a `GET` request of the same client with the same headers. It does not pass on the
    /// forwarding headers of a trusted proxy, because the proxy may have them from the client.
    pub(crate) fn subrequest(&self) -> Self {
        let (mut parts, ()) = http::Request::new(()).into_parts();
        parts.headers.clone_from(&self.parts.headers);
        for name in [header::UPGRADE, header::CONTENT_LENGTH] {
            parts.headers.remove(name);
        }
        Self {
            parts,
            id: self.id,
            client: self.client,
            secure: self.secure,
            trusted: false,
        }
    }

    /// Refuses a body whose length two servers could read differently. `raw` is the received head.
    ///
    /// hyper has already refused conflicting lengths. If both headers are present, it removes
    /// `Content-Length` and closes the connection afterwards, so only `raw` shows the conflict.
    /// A pipelined request is missing from `raw`, so it must not be chunked.
    pub(crate) fn check_framing(&self, raw: &[u8]) -> Result<(), Failure> {
        let mut codings = self
            .parts
            .headers
            .get_all(header::TRANSFER_ENCODING)
            .into_iter();
        let Some(coding) = codings.next() else {
            return Ok(());
        };
        let lines = raw.trim_ascii_start().split(|&byte| byte == b'\n');
        let lines = lines.take_while(|line| !line.trim_ascii().is_empty());
        let has = |name: &[u8]| {
            let mut starts = lines.clone().filter_map(|line| line.get(..name.len()));
            starts.any(|start| start.eq_ignore_ascii_case(name))
        };
        let ambiguous = has(b"content-length:") || !has(b"transfer-encoding:");
        let chunked = coding.as_bytes().eq_ignore_ascii_case(b"chunked");
        if ambiguous || !chunked || codings.next().is_some() {
            return Err(Failure::Framing);
        }
        Ok(())
    }

    pub(crate) fn location(&self) -> Result<Location<'_>, Failure> {
        let Parts { uri, headers, .. } = &self.parts;
        if self.parts.method == Method::CONNECT {
            return Err(Failure::Connect);
        }
        let mut hosts = headers.get_all(header::HOST).into_iter();
        let host = hosts.next().map(HeaderValue::to_str).transpose();
        let host = host.or(Err(Failure::Host))?;
        let authority = uri.authority().map(http::uri::Authority::as_str);
        let authority = authority.or(host).ok_or(Failure::Host)?;
        if hosts.next().is_some() || host.is_some_and(|host| !host.eq_ignore_ascii_case(authority))
        {
            return Err(Failure::Host);
        }
        let (name, port) = split_port(authority);
        let name = name.strip_suffix('.').unwrap_or(name);
        let is_valid =
            |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
        let is_ipv6 = || {
            let address = name
                .strip_prefix('[')
                .and_then(|rest| rest.strip_suffix(']'));
            address.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
        };
        if !(1..=253).contains(&name.len())
            || name.starts_with('.')
            || !(name.bytes().all(is_valid) || is_ipv6())
            || port.len() > 5
            || !port.bytes().all(|byte| byte.is_ascii_digit())
        {
            return Err(Failure::Host);
        }
        let host = if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            Cow::Owned(name.to_ascii_lowercase())
        } else {
            Cow::Borrowed(name)
        };
        Ok(Location {
            authority,
            host,
            path: path::normalize(uri.path()).ok_or(Failure::Path)?,
        })
    }

    pub(crate) fn is_grpc(&self) -> bool {
        starts_with(
            self.parts.headers.get(header::CONTENT_TYPE),
            "application/grpc",
        )
    }

    pub(crate) fn accepts_trailers(&self) -> bool {
        lists(&self.parts.headers, &header::TE, "trailers")
    }

    /// Returns the protocol that the client wants to switch to, such as `websocket`.
    ///
    /// Other versions of HTTP are ignored: their requests would bypass the routes in a tunnel.
    pub(crate) fn upgrade(&self) -> Option<&HeaderValue> {
        let protocol = self.parts.headers.get(header::UPGRADE)?;
        let is_http = ["h2", "http", "tls"]
            .iter()
            .any(|name| starts_with(Some(protocol), name));
        let allowed = self.parts.version == Version::HTTP_11
            && lists(&self.parts.headers, &header::CONNECTION, "upgrade")
            && !protocol.as_bytes().contains(&b',')
            && !is_http;
        allowed.then_some(protocol)
    }
}

/// Splits an authority into its host and its port, which may be empty.
fn split_port(authority: &str) -> (&str, &str) {
    let parts = authority
        .rsplit_once(':')
        .filter(|_| !authority.ends_with(']'));
    parts.unwrap_or((authority, ""))
}

/// Parses an entry of `X-Forwarded-For`. An invalid entry becomes the unspecified address.
fn parse_address(entry: &[u8]) -> IpAddr {
    let text = str::from_utf8(entry).unwrap_or_default();
    let with_port = || {
        text.parse()
            .map(|address: std::net::SocketAddr| address.ip())
    };
    let address = text.parse().or_else(|_| with_port());
    address.map_or(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), |address| {
        address.to_canonical()
    })
}

/// The changes that authentication makes to a request's headers.
#[derive(Default)]
pub(crate) struct Edits {
    /// The client's headers with these names are dropped.
    pub(crate) removed: Vec<HeaderName>,
    pub(crate) added: Vec<(HeaderName, HeaderValue)>,
}

impl Edits {
    /// CGI-style servers read `_` and `.` as `-`, so all punctuation counts as equal.
    fn removes(&self, name: &str) -> bool {
        let fold = |byte: u8| byte.is_ascii_alphanumeric().then_some(byte);
        let mut removed = self.removed.iter();
        removed.any(|other| other.as_str().bytes().map(fold).eq(name.bytes().map(fold)))
    }
}

/// A request as a backend receives it.
#[derive(Clone, Copy)]
pub(crate) struct Outgoing<'a> {
    pub(crate) head: &'a Head,
    pub(crate) authority: &'a str,
    pub(crate) path: &'a str,
    /// The prefix that was removed from the path, or an empty string.
    pub(crate) stripped: &'a str,
    /// The address of the router's peer.
    pub(crate) peer: &'a str,
    pub(crate) edits: &'a Edits,
}

impl Outgoing<'_> {
    /// Passes each header to `emit`, except `Host` and the headers for framing and upgrades.
    pub(crate) fn headers(&self, emit: &mut dyn FnMut(&str, &[u8])) {
        let Head { parts, trusted, .. } = self.head;
        let headers = &parts.headers;
        let has_options = headers
            .get_all(header::CONNECTION)
            .into_iter()
            .any(|value| value != "keep-alive");
        // Each header is compared with these options, so a long list is cut short.
        let options: Vec<_> = if has_options {
            let lines = headers.get_all(header::CONNECTION).into_iter();
            lines
                .flat_map(|line| elements(line.as_bytes()))
                .take(32)
                .collect()
        } else {
            Vec::new()
        };
        let is_unusual = |c: char| !c.is_ascii_alphanumeric() && c != '-';
        let (mut has_cookies, mut has_port, mut host) = (false, false, None);
        let mut has_id = false;
        for (name, value) in headers {
            let name = name.as_str();
            match name {
                "host"
                | "content-length"
                | "transfer-encoding"
                | "connection"
                | "keep-alive"
                | "proxy-connection"
                | "proxy-authorization"
                | "proxy"
                | "te"
                | "trailer"
                | "upgrade"
                | "http2-settings"
                | "expect"
                | "x-forwarded-for"
                | "x-forwarded-proto"
                | "x-real-ip"
                | "content_length"
                | "transfer_encoding" => {}
                "x-forwarded-prefix" if !self.stripped.is_empty() => {}
                _ if options
                    .iter()
                    .any(|option| option.eq_ignore_ascii_case(name.as_bytes())) => {}
                _ if is_forwarding_header(name) && (!trusted || name.contains(is_unusual)) => {}
                _ if self.edits.removes(name) => {}
                "cookie" => has_cookies = true,
                _ => {
                    has_port |= name == "x-forwarded-port";
                    has_id |= name == id::HEADER;
                    if name == "x-forwarded-host" {
                        host = Some(value.to_str().unwrap_or_default());
                    }
                    emit(name, value.as_bytes());
                }
            }
        }
        if has_cookies {
            // HTTP/2 clients split this header, and HTTP/1.1 allows only one line.
            emit("cookie", &join(headers, &header::COOKIE, b"; "));
        }
        if *trusted && headers.contains_key(&X_FORWARDED_FOR) {
            let earlier = join(headers, &X_FORWARDED_FOR, b", ");
            emit(
                "x-forwarded-for",
                &[&earlier, &b", "[..], self.peer.as_bytes()].concat(),
            );
            emit("x-real-ip", self.head.client.to_string().as_bytes());
        } else {
            emit("x-forwarded-for", self.peer.as_bytes());
            emit("x-real-ip", self.peer.as_bytes());
        }
        let scheme = if self.head.secure { "https" } else { "http" };
        emit("x-forwarded-proto", scheme.as_bytes());
        if host.is_none() {
            emit("x-forwarded-host", self.authority.as_bytes());
        }
        if !has_port {
            let port = match split_port(host.unwrap_or(self.authority)).1 {
                port if port.parse::<u16>().is_ok() => port,
                _ if self.head.secure => "443",
                _ => "80",
            };
            emit("x-forwarded-port", port.as_bytes());
        }
        if !has_id && !self.edits.removes(id::HEADER) {
            emit(id::HEADER, self.head.id.as_bytes());
        }
        for (name, value) in &self.edits.added {
            emit(name.as_str(), value.as_bytes());
        }
        if !self.stripped.is_empty() {
            emit("x-forwarded-prefix", self.stripped.as_bytes());
        }
    }
}

/// Returns whether only proxies may set this header. CGI-style servers read `_` and `.` as `-`.
fn is_forwarding_header(name: &str) -> bool {
    if !name.starts_with(['x', 'f']) {
        return false;
    }
    let mut words = name.split(|c: char| !c.is_ascii_alphanumeric());
    matches!(
        [words.next(), words.next(), words.next()],
        [Some("forwarded"), None, _]
            | [Some("x"), Some("forwarded"), _]
            | [Some("x"), Some("real"), Some("ip")]
    )
}

fn join<'a>(headers: &'a HeaderMap, name: &HeaderName, separator: &[u8]) -> Cow<'a, [u8]> {
    let mut values = headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    let mut joined = Cow::Borrowed(values.next().unwrap_or_default());
    for value in values {
        joined.to_mut().extend_from_slice(separator);
        joined.to_mut().extend_from_slice(value);
    }
    joined
}
