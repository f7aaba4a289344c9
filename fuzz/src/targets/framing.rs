//! Responses from backends, compared with hyper's client.

#[path = "../../../crates/router/src/backend/framing.rs"]
mod parser;

use std::{future::poll_fn, pin::pin};

use bytes::BytesMut;
use http::{Method, Request, StatusCode};
use http_body::Body;
use hyper::client::conn::http1;

use self::parser::Decoder;
use crate::peer::{Peer, drive};

type Response = (StatusCode, Vec<u8>);

pub fn run(input: &[u8]) {
    for method in [Method::GET, Method::HEAD] {
        let [whole, split] = super::piece_sizes(input).map(|size| read(input, size, &method));
        assert_eq!(whole, split);

        if let Some(response) = whole {
            match read_with_hyper(input, method) {
                Ok(expected) => assert_eq!(response, expected),
                Err(error) => assert!(is_tolerated(input, &error), "{error:?}"),
            }
        }
    }
}

/// Unlike hyper, the router accepts chunks in HTTP/1.0, and trailers whose lines end in a bare LF.
/// This is safe because it frames each response again for the client.
fn is_tolerated(input: &[u8], error: &hyper::Error) -> bool {
    let text = String::from_utf8_lossy(input).to_ascii_lowercase();
    let Some((head, _)) = text.rsplit_once("chunked") else {
        return false;
    };

    if error.is_parse() {
        head.contains("http/1.0")
    } else {
        text.replace("\r\n", "").contains('\n')
    }
}

/// Returns the final response if it is valid and complete.
fn read(input: &[u8], size: usize, method: &Method) -> Option<Response> {
    let (mut pieces, mut buffer) = (input.chunks(size), BytesMut::new());
    let mut head = loop {
        match parser::parse_head(&mut buffer, method == Method::HEAD).ok()? {
            Some(head) if matches!(head.status.as_u16(), 100 | 102..200) => {}
            Some(head) => break head,
            None => buffer.extend_from_slice(pieces.next()?),
        }
    };
    for name in ["connection", "transfer-encoding"] {
        assert!(!head.headers.contains_key(name));
    }

    let mut body = Vec::new();
    loop {
        while let Some(frame) = head.body.decode(&mut buffer).ok()? {
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        match (head.body, pieces.next()) {
            (Decoder::Done, _) | (Decoder::UntilClose, None) => return Some((head.status, body)),
            (_, piece) => buffer.extend_from_slice(piece?),
        }
    }
}

fn read_with_hyper(input: &[u8], method: Method) -> hyper::Result<Response> {
    let peer = Peer {
        input,
        is_waiting: true,
    };
    let mut builder = http1::Builder::new();
    let (mut sender, connection) = drive(async {}, builder.max_headers(256).handshake(peer))?;
    let request = Request::builder().method(method).body(String::new());

    drive(connection, async {
        let (head, incoming) = sender.send_request(request.unwrap()).await?.into_parts();
        let (mut incoming, mut body) = (pin!(incoming), Vec::new());
        while let Some(frame) = poll_fn(|context| incoming.as_mut().poll_frame(context)).await {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok((head.status, body))
    })
}
