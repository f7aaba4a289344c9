//! Responses that list objects of the cluster, of which there may be a million.

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use http::header;
use serde::Serialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{backend::Backend, body::BODY_LIMIT, workers};

/// The size of the pieces that follow the first one.
const PIECE: usize = 256 << 10;

/// Returns the JSON array of `items`, which should convert each object when it is requested.
///
/// A long list is encoded only as fast as its client reads, and not after the client has gone. A
/// short one has a known length, so a manager that forwards it can retry after a failure.
pub(crate) fn respond<T: Serialize>(
    backend: &Backend,
    items: impl Iterator<Item = T> + Send + 'static,
) -> Response {
    let mut array = Array {
        items: Some(items),
        is_started: false,
    };
    let first = array.piece(BODY_LIMIT).unwrap_or_default();
    if array.items.is_none() {
        return (
            [(header::CONTENT_TYPE, "application/json")],
            Body::from(first),
        )
            .into_response();
    }

    let (sender, rest) = mpsc::channel(1);
    let encode = async move {
        while let Some(piece) = array.piece(PIECE)
            && sender.send(piece).await.is_ok()
        {}
    };
    // The task ends when the response, and so the receiver, is dropped.
    workers::spawn(backend, encode.boxed()).detach();
    let pieces = stream::iter([first]).chain(ReceiverStream::new(rest));
    super::stream::response("application/json", pieces)
}

struct Array<I> {
    /// `None` once the array is closed.
    items: Option<I>,
    is_started: bool,
}

impl<I: Iterator<Item: Serialize>> Array<I> {
    /// Returns the next items, up to the first one that reaches `size` bytes.
    fn piece(&mut self, size: usize) -> Option<Bytes> {
        let items = self.items.as_mut()?;
        let mut out = if self.is_started {
            Vec::new()
        } else {
            vec![b'[']
        };

        for item in items {
            if std::mem::replace(&mut self.is_started, true) {
                out.push(b',');
            }
            serde_json::to_writer(&mut out, &item)
                .expect("wire types have string keys, and writing to memory cannot fail");
            if out.len() >= size {
                return Some(out.into());
            }
        }

        self.items = None;
        out.extend(b"]\n");
        Some(out.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::json;

    #[test]
    fn the_pieces_form_the_same_text_as_the_whole_list() {
        for (count, size) in [(0, 1), (1, 1), (1, 100), (7, 1), (7, 5), (7, 100)] {
            let mut array = Array {
                items: Some(0..count),
                is_started: false,
            };
            let pieces: Vec<Bytes> = std::iter::from_fn(|| array.piece(size)).collect();
            assert_eq!(
                pieces.concat(),
                json::to_bytes(&(0..count).collect::<Vec<_>>())
            );
        }
    }

    #[test]
    fn a_piece_converts_only_its_own_items() {
        let mut converted = 0;
        let items = Some((0..1_000_000).inspect(|_| converted += 1));
        let is_started = false;

        assert_eq!(Array { items, is_started }.piece(6).unwrap(), "[0,1,2");
        assert_eq!(converted, 3);
    }
}
