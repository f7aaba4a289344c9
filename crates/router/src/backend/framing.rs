//! A parser for HTTP/1.1 responses. It does no IO, and refuses any ambiguous length.

use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http_body::Frame;
use httparse::Status;

use crate::client::request::elements;
use crate::failure::Failure::{self, BadResponse};
use crate::limits::HEAD_SIZE;

const MAX_HEADERS: usize = 256;
const MAX_CHUNK_LINE: usize = 4096;

pub(crate) struct ResponseHead {
    pub(crate) status: StatusCode,
    /// The end-to-end headers.
    pub(crate) headers: HeaderMap,
    pub(crate) body: Decoder,
    pub(crate) keep_alive: bool,
}

/// Removes one response head from `input`, or returns `None` if it is incomplete.
pub(crate) fn parse_head(
    input: &mut BytesMut,
    head_request: bool,
) -> Result<Option<ResponseHead>, Failure> {
    let mut fields = [const { MaybeUninit::uninit() }; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut []);
    let parser = httparse::ParserConfig::default();
    let size = match parser.parse_response_with_uninit_headers(&mut response, input, &mut fields) {
        Ok(Status::Complete(size)) if size <= HEAD_SIZE => size,
        Ok(Status::Partial) if input.len() < HEAD_SIZE => return Ok(None),
        _ => return Err(BadResponse),
    };
    let status = StatusCode::from_u16(response.code.unwrap_or(0)).or(Err(BadResponse))?;
    // HTTP/2's header table keeps values for long, so they must not share the read buffer.
    let copy = Bytes::copy_from_slice(&input[..size]);
    let mut headers = HeaderMap::with_capacity(response.headers.len());
    let mut keep_alive = response.version == Some(1);
    let (mut length, mut chunked, mut options) = (None, false, Vec::new());
    for field in &*response.headers {
        let name = HeaderName::from_bytes(field.name.as_bytes()).or(Err(BadResponse))?;
        match name.as_str() {
            "content-length" => {
                let value = parse_number(field.value, 10)?;
                match length.replace(value) {
                    Some(earlier) if earlier != value => return Err(BadResponse),
                    None if status != StatusCode::NO_CONTENT => {}
                    _ => continue,
                }
            }
            "transfer-encoding" => {
                if chunked || !field.value.eq_ignore_ascii_case(b"chunked") {
                    return Err(BadResponse);
                }
                chunked = true;
                continue;
            }
            "connection" => {
                for option in elements(field.value) {
                    if option.eq_ignore_ascii_case(b"close") {
                        keep_alive = false;
                    } else if !option.eq_ignore_ascii_case(b"keep-alive") {
                        options.extend(HeaderName::from_bytes(option));
                    }
                }
                continue;
            }
            "keep-alive" | "proxy-connection" => continue,
            "upgrade" if status != StatusCode::SWITCHING_PROTOCOLS => continue,
            _ => {}
        }
        let value = if field.value.is_empty() {
            Bytes::new()
        } else {
            let start = field.value.as_ptr().addr() - input.as_ptr().addr();
            copy.slice(start..start + field.value.len())
        };
        headers.append(
            name,
            HeaderValue::from_maybe_shared(value).or(Err(BadResponse))?,
        );
    }
    for name in options.iter().filter(|&name| name != header::UPGRADE) {
        headers.remove(name);
    }
    let body = match (length, chunked) {
        (Some(_), true) => return Err(BadResponse),
        _ if head_request || matches!(status.as_u16(), 100..200 | 204 | 304) => Decoder::Done,
        (Some(0), _) => Decoder::Done,
        (Some(length), _) => Decoder::Length(length),
        (None, true) => Decoder::ChunkSize,
        (None, false) => Decoder::UntilClose,
    };
    input.advance(size);
    Ok(Some(ResponseHead {
        status,
        headers,
        keep_alive: keep_alive && body != Decoder::UntilClose,
        body,
    }))
}

/// Parses digits without a sign or spaces.
fn parse_number(digits: &[u8], radix: u32) -> Result<u64, Failure> {
    let number = digits.iter().try_fold(0_u64, |number, &digit| {
        let digit = char::from(digit).to_digit(radix)?;
        number.checked_mul(radix.into())?.checked_add(digit.into())
    });
    number.filter(|_| !digits.is_empty()).ok_or(BadResponse)
}

/// The position within a response body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decoder {
    /// This many bytes remain in the body.
    Length(u64),
    UntilClose,
    ChunkSize,
    /// This many bytes remain in the chunk, before its CRLF.
    Chunk(u64),
    Trailers,
    Done,
}

impl Decoder {
    /// Removes the next frame from `input`. Returns `None` if it needs more input or is done.
    pub(crate) fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Frame<Bytes>>, Failure> {
        while !input.is_empty() {
            let available = |left| usize::try_from(left).unwrap_or(usize::MAX).min(input.len());
            let count = match *self {
                Self::Done => break,
                Self::UntilClose => input.len(),
                Self::Length(left) => {
                    let count = available(left);
                    *self = match left - count as u64 {
                        0 => Self::Done,
                        left => Self::Length(left),
                    };
                    count
                }
                Self::Chunk(0) => {
                    match input[..] {
                        [b'\r'] => break,
                        [b'\r', b'\n', ..] => input.advance(2),
                        _ => return Err(BadResponse),
                    }
                    *self = Self::ChunkSize;
                    continue;
                }
                Self::Chunk(left) => {
                    let count = available(left);
                    *self = Self::Chunk(left - count as u64);
                    count
                }
                Self::ChunkSize => {
                    *self = match take_chunk_size(input)? {
                        None => break,
                        Some(0) => Self::Trailers,
                        Some(size) => Self::Chunk(size),
                    };
                    continue;
                }
                Self::Trailers => {
                    let Some(trailers) = take_trailers(input)? else {
                        break;
                    };
                    *self = Self::Done;
                    return Ok((!trailers.is_empty()).then(|| Frame::trailers(trailers)));
                }
            };
            return Ok(Some(Frame::data(input.split_to(count).freeze())));
        }
        Ok(None)
    }
}

fn take_chunk_size(input: &mut BytesMut) -> Result<Option<u64>, Failure> {
    let Some(end) = input
        .iter()
        .take(MAX_CHUNK_LINE)
        .position(|&byte| byte == b'\n')
    else {
        return (input.len() < MAX_CHUNK_LINE)
            .then_some(None)
            .ok_or(BadResponse);
    };
    let line = input[..end].strip_suffix(b"\r").ok_or(BadResponse)?;
    // Other parsers end the line at a carriage return, and do not trim a form feed.
    if line.iter().any(|byte| matches!(byte, b'\r' | b'\x0c')) {
        return Err(BadResponse);
    }

    let digits = line.split(|&byte| byte == b';').next().unwrap_or_default();
    let size = parse_number(digits.trim_ascii_end(), 16)?;
    input.advance(end + 1);
    Ok(Some(size))
}

fn take_trailers(input: &mut BytesMut) -> Result<Option<HeaderMap>, Failure> {
    let mut fields = [httparse::EMPTY_HEADER; 32];
    let (size, fields) = match httparse::parse_headers(input, &mut fields) {
        Ok(Status::Complete(parsed)) => parsed,
        Ok(Status::Partial) if input.len() < HEAD_SIZE => return Ok(None),
        _ => return Err(BadResponse),
    };
    let mut trailers = HeaderMap::new();
    for field in fields {
        let name = HeaderName::from_bytes(field.name.as_bytes()).or(Err(BadResponse))?;
        trailers.append(
            name,
            HeaderValue::from_bytes(field.value).or(Err(BadResponse))?,
        );
    }
    input.advance(size);
    Ok(Some(trailers))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses a response that arrives `step` bytes at a time.
    /// Returns its body and the bytes after it, or `None` if it is incomplete.
    fn parse(wire: &[u8], step: usize) -> Result<Option<[Vec<u8>; 2]>, Failure> {
        let (mut input, mut body, mut decoder) = (BytesMut::new(), Vec::new(), None);
        for piece in wire.chunks(step) {
            input.extend_from_slice(piece);
            if decoder.is_none() {
                decoder = parse_head(&mut input, false)?.map(|head| head.body);
            }
            while let Some(decoder) = &mut decoder
                && let Some(frame) = decoder.decode(&mut input)?
            {
                body.extend(frame.into_data().unwrap_or_default());
            }
        }
        Ok((decoder == Some(Decoder::Done)).then(|| [body, input.to_vec()]))
    }

    fn encode(chunks: &[Vec<u8>], chunked: bool) -> Vec<u8> {
        if !chunked {
            let body = chunks.concat();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            return [head.into_bytes(), body].concat();
        }
        let mut wire = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
        for chunk in chunks {
            wire.extend(format!("{:X};a=b\r\n", chunk.len()).bytes());
            wire.extend([chunk, &b"\r\n"[..]].concat());
        }
        wire.extend(b"0\r\nSum: 1\r\n\r\n");
        wire
    }

    fn chunks() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let byte = prop::sample::select(&b"\r\n0a;"[..]);
        prop::collection::vec(prop::collection::vec(byte, 1..40), 0..5)
    }

    proptest! {
        #[test]
        fn a_body_ends_at_its_last_byte(chunks in chunks(), chunked: bool, step in 1..99_usize) {
            let wire = encode(&chunks, chunked);
            prop_assert_eq!(parse(&wire[..wire.len() - 1], step), Ok(None));
            let parsed = parse(&[&wire, &b"next"[..]].concat(), step);
            prop_assert_eq!(parsed, Ok(Some([chunks.concat(), b"next".to_vec()])));
        }

        #[test]
        fn packet_boundaries_do_not_change_how_damage_is_read(
            chunks in chunks(),
            chunked: bool,
            step in 1..9_usize,
            position: prop::sample::Index,
            byte in prop::sample::select(&b"\r\n 0f;:+\0"[..]),
        ) {
            let mut wire = encode(&chunks, chunked);
            *position.get_mut(&mut wire) = byte;
            prop_assert_eq!(parse(&wire, step), parse(&wire, wire.len()));
        }
    }

    #[test]
    fn ambiguous_lengths_are_refused() {
        for rest in [
            "Content-Length: 1\r\nContent-Length: 2\r\n\r\nab",
            "Content-Length: +1\r\n\r\na",
            "Content-Length:\r\n\r\n",
            "Content-Length: 99999999999999999999\r\n\r\n",
            "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
            "Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n1\na\r\n0\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n1\r\nab\r\n0\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n1;\rb\r\na\r\n0\r\n\r\n",
            "Transfer-Encoding: chunked\r\n\r\n1\x0c\r\na\r\n0\r\n\r\n",
        ] {
            let wire = format!("HTTP/1.1 200 OK\r\n{rest}");
            assert_eq!(parse(wire.as_bytes(), 7), Err(BadResponse), "{rest:?}");
        }
    }
}
