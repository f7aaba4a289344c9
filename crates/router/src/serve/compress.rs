//! Decides whether a response is compressed, and compresses its body without delaying it.

use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http_body::Frame;

use super::encoder::{Coding, Encoder, Encoders, Input};
use super::response::{Polled, Reply, Source};
use crate::client::request::{elements, lists};
use crate::failure::Failure;

/// A smaller body fits into one packet anyway.
const MIN_SIZE: u64 = 1024;
/// The input after which the other connections of the thread get a turn.
const TURN: usize = 256 * 1024;
/// The output that is collected for one frame while the backend keeps sending.
const FRAME: usize = 16 * 1024;
/// The compressible types other than `text/*`, JSON and XML.
const TYPES: [&str; 10] = [
    "application/javascript",
    "application/vnd.ms-fontobject",
    "application/wasm",
    "application/x-javascript",
    "application/yaml",
    "font/otf",
    "font/ttf",
    "image/bmp",
    "image/vnd.microsoft.icon",
    "image/x-icon",
];

/// Compresses `reply` if it is suitable, the client accepts that, and an encoder is free.
pub(super) fn apply(mut reply: Reply, request: &Parts, encoders: &Rc<Encoders>) -> Reply {
    let headers = &mut reply.headers;
    if reply.status == StatusCode::NOT_MODIFIED {
        revalidate(headers, &request.headers);
        return reply;
    }

    let is_small = reply
        .source
        .length()
        .is_some_and(|length| length < MIN_SIZE);
    if is_small || !is_compressible(reply.status, headers) {
        return reply;
    }
    add_vary(headers);

    if !reply.source.is_end_stream()
        && let Some(coding) = negotiate(&request.headers)
        && let Some(encoder) = encoders.take(coding)
    {
        describe(headers, coding);
        reply.source = Source::Compressed(Box::new(Compressed {
            source: reply.source,
            encoder: Some(encoder),
            needs_flush: false,
            turn: 0,
            trailers: None,
        }));
    }
    reply
}

fn add_vary(headers: &mut HeaderMap) {
    if !lists(headers, &header::VARY, "accept-encoding") {
        headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    }
}

/// A cache copies the headers of a 304 into its stored response, which may be compressed. A 304
/// has no type or size, so only a strong tag in the request shows that the response is not.
fn revalidate(headers: &mut HeaderMap, request: &HeaderMap) {
    add_vary(headers);

    let tag = headers.get(header::ETAG).and_then(|tag| tag.to_str().ok());
    let has_original = tag.is_some_and(|tag| lists(request, &header::IF_NONE_MATCH, tag));
    if !has_original && negotiate(request).is_some() {
        weaken_tag(headers);
    }
}

fn is_compressible(status: StatusCode, headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    let media = content_type.and_then(|value| value.to_str().ok()?.split(';').next());
    let media = media.unwrap_or_default().trim().to_ascii_lowercase();
    let is_text = media.starts_with("text/")
        || media.ends_with("json")
        || media.ends_with("xml")
        || TYPES.contains(&media.as_str());

    is_text
        // An event stream would occupy an encoder for hours, and gRPC has its own compression.
        && media != "text/event-stream"
        && !media.starts_with("application/grpc")
        && status != StatusCode::PARTIAL_CONTENT
        && !headers.contains_key(header::CONTENT_ENCODING)
        && !lists(headers, &header::CACHE_CONTROL, "no-transform")
}

/// Returns the coding that the client prefers, and zstd if it has no preference.
fn negotiate(request: &HeaderMap) -> Option<Coding> {
    let quality = |coding: &str| -> Option<f32> {
        let lines = request.get_all(header::ACCEPT_ENCODING).into_iter();
        lines
            .flat_map(|line| elements(line.as_bytes()))
            .find_map(|element| {
                let element = str::from_utf8(element).ok()?;
                let (name, weight) = element.split_once(';').unwrap_or((element, "q=1"));
                let weight = weight.trim().trim_start_matches(['q', 'Q', '=']);
                name.trim()
                    .eq_ignore_ascii_case(coding)
                    .then(|| weight.parse::<f32>().unwrap_or(0.0))
            })
    };
    // Many clients that send `*` cannot decode zstd.
    let gzip = quality("gzip").or_else(|| quality("*")).unwrap_or(0.0);
    let zstd = quality("zstd").unwrap_or(0.0);

    let (coding, best) = if zstd >= gzip {
        (Coding::Zstd, zstd)
    } else {
        (Coding::Gzip, gzip)
    };
    (best > 0.0 && best >= quality("identity").unwrap_or(0.0)).then_some(coding)
}

/// Replaces the headers that describe the uncompressed bytes.
fn describe(headers: &mut HeaderMap, coding: Coding) {
    headers.insert(
        header::CONTENT_ENCODING,
        HeaderValue::from_static(coding.name()),
    );
    for name in [
        "accept-ranges",
        "content-digest",
        "content-length",
        "content-md5",
        "digest",
        "repr-digest",
    ] {
        headers.remove(name);
    }
    weaken_tag(headers);
}

fn weaken_tag(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get_mut(header::ETAG)
        && !tag.as_bytes().starts_with(b"W/")
        && let Ok(weak) = HeaderValue::from_bytes(&[&b"W/"[..], tag.as_bytes()].concat())
    {
        *tag = weak;
    }
}

/// A body that is flushed whenever its backend pauses.
pub(super) struct Compressed {
    source: Source,
    /// `None` after the last data frame.
    encoder: Option<Encoder>,
    needs_flush: bool,
    /// The input since the task last yielded.
    turn: usize,
    trailers: Option<Frame<Bytes>>,
}

impl Compressed {
    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        match self.encode(cx) {
            Err(failure) => Poll::Ready(Some(Err(failure))),
            Ok(mut output) if !output.is_empty() => {
                // Only the length of a frame counts toward the memory limit.
                output.shrink_to_fit();
                Poll::Ready(Some(Ok(Frame::data(output.into()))))
            }
            Ok(_) if self.encoder.is_none() => Poll::Ready(self.trailers.take().map(Ok)),
            Ok(_) => {
                if std::mem::take(&mut self.turn) >= TURN {
                    cx.waker().wake_by_ref();
                }
                Poll::Pending
            }
        }
    }

    /// Compresses the data that has arrived, up to one frame of output or the end of the turn.
    fn encode(&mut self, cx: &mut Context<'_>) -> Result<Vec<u8>, Failure> {
        let mut output = Vec::new();
        while output.len() < FRAME
            && self.turn < TURN
            && let Some(encoder) = &mut self.encoder
        {
            let mut write = |input: Input<'_>| {
                encoder
                    .write(input, &mut output)
                    .map_err(|_| Failure::BadResponse)
            };
            let Poll::Ready(frame) = self.source.poll_frame(cx) else {
                if std::mem::take(&mut self.needs_flush) {
                    write(Input::Flush)?;
                }
                break;
            };

            let frame = frame.transpose()?;
            if let Some(data) = frame.as_ref().and_then(Frame::data_ref) {
                write(Input::Data(data))?;
                self.needs_flush = true;
                self.turn += data.len();
            } else {
                write(Input::End)?;
                self.trailers = frame;
                if let Some(encoder) = self.encoder.take() {
                    encoder.recycle();
                }
            }
        }
        Ok(output)
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.trailers.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for &(name, value) in pairs {
            headers.insert(name, HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn the_client_chooses_the_coding() {
        for (accepted, expected) in [
            ("", None),
            ("br", None),
            ("gzip, deflate, br, zstd", Some(Coding::Zstd)),
            ("GZIP, zstd; q=0.5", Some(Coding::Gzip)),
            ("*", Some(Coding::Gzip)),
            ("*, gzip;q=0", None),
            ("identity, gzip;q=0.1", None),
        ] {
            assert_eq!(
                negotiate(&headers(&[("accept-encoding", accepted)])),
                expected,
                "{accepted}"
            );
        }
    }

    #[test]
    fn only_complete_unencoded_text_is_compressed() {
        for (status, header, expected) in [
            (
                200,
                ("content-type", "Application/JSON; charset=utf-8"),
                true,
            ),
            (404, ("content-type", "image/svg+xml"), true),
            (200, ("content-type", "image/png"), false),
            (200, ("content-type", "text/event-stream"), false),
            (200, ("content-type", "application/grpc+json"), false),
            (200, ("content-encoding", "br"), false),
            (200, ("cache-control", "public, no-transform"), false),
            (206, ("content-range", "bytes 0-1/9"), false),
        ] {
            let headers = headers(&[("content-type", "text/html"), header]);
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(is_compressible(status, &headers), expected, "{header:?}");
        }
    }
}
