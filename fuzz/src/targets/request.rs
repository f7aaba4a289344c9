//! Request heads, from the client's bytes to the headers that a backend receives.

use std::{cell::Cell, net::IpAddr};

use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, request::Parts};
use hyper::{server::conn::http1, service::service_fn};

use crate::{
    client::request::{Edits, Head, Outgoing},
    peer::{Peer, drive},
    routing::snapshot::Snapshot,
};

pub fn run(input: &[u8]) {
    let Some(parts) = read_with_hyper(input) else {
        return;
    };

    for peer in [[192, 0, 2, 1], [127, 0, 0, 1]].map(IpAddr::from) {
        let head = Head::new(parts.clone(), peer, false, &Snapshot);
        let Ok(location) = head.check_framing(input).and_then(|()| head.location()) else {
            return;
        };
        assert!(length_is_unambiguous(input));
        assert!(
            location
                .authority
                .to_ascii_lowercase()
                .starts_with(&*location.host)
        );
        assert!(!location.authority.contains(['/', '@', ' ']));
        assert!(location.path.bytes().all(|byte| byte > b' '));
        assert!(head.upgrade().is_none_or(|protocol| protocol != "h2c"));

        let edits = Edits {
            removed: vec![HeaderName::from_static("remote-user")],
            added: Vec::new(),
        };
        let headers = read_as_cgi(Outgoing {
            head: &head,
            authority: location.authority,
            path: &location.path,
            stripped: "",
            peer: &peer.to_string(),
            edits: &edits,
        });
        let values = |name: &str| headers.get_all(name).iter().collect::<Vec<_>>();
        for name in [
            "host",
            "connection",
            "content-length",
            "transfer-encoding",
            "remote-user",
        ] {
            assert!(values(name).is_empty(), "{name} was forwarded");
        }
        assert_eq!(values("x-real-ip"), [&head.client.to_string()]);

        if !Snapshot.trusts(peer) {
            assert_eq!(head.client, peer);
            assert_eq!(values("x-forwarded-for"), [&peer.to_string()]);
            assert_eq!(values("x-forwarded-host"), [location.authority]);
            assert_eq!(values("x-forwarded-proto"), ["http"]);
            assert!(values("forwarded").is_empty());
        }
    }
}

fn read_with_hyper(input: &[u8]) -> Option<Parts> {
    let first = Cell::new(None);
    let service = service_fn(|request: Request<_>| {
        first.set(Some(request.into_parts().0));
        async { Err::<Response<String>, _>("close the connection") }
    });
    let peer = Peer {
        input,
        is_waiting: false,
    };

    let _ = drive(
        async {},
        http1::Builder::new().serve_connection(peer, service),
    );
    first.take()
}

fn length_is_unambiguous(input: &[u8]) -> bool {
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut request = httparse::Request::new(&mut headers);
    request.parse(input).unwrap();

    let count = |name| {
        let headers = request.headers.iter();
        headers
            .filter(|header| header.name.eq_ignore_ascii_case(name))
            .count()
    };
    matches!(
        (count("transfer-encoding"), count("content-length")),
        (0, _) | (1, 0)
    )
}

/// Returns the headers as a server that does not distinguish `_` from `-` reads them.
fn read_as_cgi(request: Outgoing<'_>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    request.headers(&mut |name, value| {
        let name = HeaderName::try_from(name.replace('_', "-")).unwrap();
        headers.append(name, HeaderValue::from_bytes(value).unwrap());
    });
    headers
}
