//! Percent-encodes `"`, `<` and `>` in a request's query, before the request is parsed.
//!
//! RFC 3986 forbids these characters and the `http` crate refuses them, but scripts send them in
//! queries such as `?q={"a":1}`. Browsers apply the same encoding. Input that this module does not
//! recognize stays unchanged, and the parsers validate the result in either case.
//! `percent-encoding` is not used, because it would also encode the bytes outside ASCII.

use std::borrow::Cow;

const PREFACE_SIZE: usize = 24;
const FRAME_HEAD: usize = 9;
const MAX_FRAME: usize = 16 * 1024;
const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

/// The ASCII symbols of HPACK's Huffman code by code length (RFC 7541, appendix B). The code is
/// canonical: it numbers the symbols in this order.
const HUFFMAN: [(u32, &[u8]); 11] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, b"&*,;XZ"),
    (10, b"!\"()?"),
    (11, b"'+|"),
    (12, b"#>"),
    (13, b"\0$@[]~"),
    (14, b"^}"),
    (15, b"<`{"),
    (19, b"\\"),
];

/// The position in an HTTP/1 request line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Line {
    Method,
    Path,
    Query,
    Done,
}

impl Line {
    /// Reads the next bytes of a request. Returns their replacement if they need one.
    pub(super) fn escape(&mut self, input: &[u8]) -> Option<Vec<u8>> {
        let (mut output, mut copied) = (Vec::new(), 0);
        for (index, &byte) in input.iter().enumerate() {
            match (*self, byte) {
                (Self::Done, _) => break,
                (Self::Method, b' ') => *self = Self::Path,
                (Self::Path, b'?') => *self = Self::Query,
                (Self::Method, b':') | (_, b' ' | b'\n') => *self = Self::Done,
                (Self::Query, b'"' | b'<' | b'>') => {
                    output.extend_from_slice(&input[copied..index]);
                    output.extend_from_slice(format!("%{byte:X}").as_bytes());
                    copied = index + 1;
                }
                _ => {}
            }
        }
        (copied > 0).then(|| [&output[..], &input[copied..]].concat())
    }
}

/// The position in the frames of an HTTP/2 connection.
pub(crate) struct Frames {
    /// The number of bytes before the next frame.
    skip: usize,
    /// The start of a frame head or of a `HEADERS` frame, until the rest arrives.
    held: Vec<u8>,
}

impl Default for Frames {
    fn default() -> Self {
        Self {
            skip: PREFACE_SIZE,
            held: Vec::new(),
        }
    }
}

impl Frames {
    /// Reads the next bytes of the connection. Returns their replacement if they need one.
    pub(super) fn escape(&mut self, received: &[u8]) -> Option<Vec<u8>> {
        let mut joined = std::mem::take(&mut self.held);
        let input = if joined.is_empty() {
            received
        } else {
            joined.extend_from_slice(received);
            &joined[..]
        };

        let (mut output, mut copied, mut next) = (Vec::new(), 0, self.skip);
        while let Some(&[high, middle, low, kind, ..]) = input.get(next..next + FRAME_HEAD) {
            let length = (usize::from(high) << 16) | (usize::from(middle) << 8) | usize::from(low);
            let end = next + FRAME_HEAD + length;
            if kind == HEADERS && length <= MAX_FRAME {
                let Some(frame) = input.get(next..end) else {
                    break;
                };
                if let Some(escaped) = escape_frame(frame) {
                    output.extend_from_slice(&input[copied..next]);
                    output.extend(escaped);
                    copied = end;
                }
            }
            next = end;
        }

        let complete = next.min(input.len());
        self.skip = next - complete;
        self.held.extend_from_slice(&input[complete..]);
        let is_changed = copied > 0 || !joined.is_empty() || !self.held.is_empty();
        is_changed.then(|| [&output[..], &input[copied..complete]].concat())
    }
}

/// Returns a `HEADERS` frame with an escaped `:path`, if it needs that.
fn escape_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let has = |flag: u8| usize::from(frame[4] & flag != 0);
    let mut rest = frame.get(FRAME_HEAD + has(PADDED) + 5 * has(PRIORITY)..)?;
    seek_path(&mut rest)?;
    let start = frame.len() - rest.len();
    let path = match string(&mut rest)? {
        (true, coded) => Cow::Owned(decode_huffman(coded)?),
        (false, plain) => Cow::Borrowed(plain),
    };
    let path = Line::Path.escape(&path)?;

    let mut escaped = frame[..start].to_vec();
    put_length(&mut escaped, path.len());
    escaped.extend(path);
    escaped.extend_from_slice(rest);
    let length = escaped.len() - FRAME_HEAD;
    escaped[1..3].copy_from_slice(&u16::try_from(length).ok()?.to_be_bytes());
    (length <= MAX_FRAME).then_some(escaped)
}

/// Advances to the value of `:path`. Returns `None` if the client adds the value to its header
/// table, because the tables of both sides must have entries of the same size.
fn seek_path(block: &mut &[u8]) -> Option<()> {
    // A block starts with up to two table sizes and four pseudo-headers.
    for _ in 0..6 {
        let (mask, is_literal) = match *block.first()? {
            0x80.. => (0x7f, false),
            0x40..0x80 => (0x3f, true),
            0x20..0x40 => (0x1f, false),
            _ => (0x0f, true),
        };
        let index = integer(block, mask)?;
        if matches!(index, 4 | 5) {
            return (mask == 0x0f).then_some(());
        }

        if is_literal {
            if index == 0 {
                string(block)?;
            }
            string(block)?;
        }
    }
    None
}

/// Reads an integer that starts in the bits `mask` of the first byte (RFC 7541, section 5.1).
fn integer(block: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(*block.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }

    for shift in [0, 7, 14] {
        let byte = *block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Writes the length of a string that has no Huffman coding.
fn put_length(output: &mut Vec<u8>, mut length: usize) {
    if length >= 0x7f {
        output.push(0x7f);
        length -= 0x7f;
    }
    while length >= 0x80 {
        output.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    output.push(length.to_le_bytes()[0]);
}

/// Reads a string, and returns whether it has Huffman coding.
fn string<'a>(block: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = *block.first()? >= 0x80;
    let length = integer(block, 0x7f)?;
    Some((is_coded, block.split_off(..length)?))
}

/// Returns `None` for invalid input, and for symbols that [`HUFFMAN`] lacks.
fn decode_huffman(mut coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(coded.len() * 2);
    let (mut bits, mut count) = (0_usize, 0_u32);
    loop {
        while count < 24
            && let Some(&byte) = coded.split_off_first()
        {
            (bits, count) = ((bits << 8) | usize::from(byte), count + 8);
        }
        // The last byte is padded with ones.
        if count < 8 && bits == (1 << count) - 1 {
            return Some(text);
        }

        let (mut next_code, mut previous_length) = (0_usize, 0);
        let (symbol, left) = HUFFMAN.iter().find_map(|&(length, symbols)| {
            let first_code = next_code << (length - previous_length);
            (next_code, previous_length) = (first_code + symbols.len(), length);
            let left = count.checked_sub(length)?;
            Some((*symbols.get((bits >> left).checked_sub(first_code)?)?, left))
        })?;
        text.push(symbol);
        (bits, count) = (bits & ((1 << left) - 1), left);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let [high, low] = u16::try_from(payload.len()).unwrap().to_be_bytes();
        [&[0, high, low, kind, flags, 0, 0, 0, 1][..], payload].concat()
    }

    /// Returns the method, an authority, the path and the scheme.
    fn block(representation: u8, path: &str) -> Vec<u8> {
        let mut block = vec![0x82, 0x41, 1, b'a', representation];
        put_length(&mut block, path.len());
        block.extend(path.bytes().chain([0x86]));
        block
    }

    fn in_pieces(
        input: &[u8],
        size: usize,
        mut escape: impl FnMut(&[u8]) -> Option<Vec<u8>>,
    ) -> Vec<u8> {
        let pieces = input.chunks(size);
        pieces
            .flat_map(|piece| escape(piece).unwrap_or_else(|| piece.to_vec()))
            .collect()
    }

    #[test]
    fn only_the_query_of_a_request_line_changes() {
        let request = |query| format!("PUT /\"?{query} HTTP/1.1\r\na: ?\"\r\n\r\nGET /?\" ");
        for size in 1..60 {
            let mut line = Line::Method;
            let output = in_pieces(request("\"<a>").as_bytes(), size, |piece| {
                line.escape(piece)
            });
            assert_eq!(output, request("%22%3Ca%3E").into_bytes());
        }
    }

    #[test]
    fn only_paths_outside_the_header_table_change() {
        let connection = |query: &str| {
            let path = block(0x04, &format!("/?{}", query.repeat(130)));
            let padded = [&[1, 0, 0, 0, 0, 9][..], &path[..], &[0][..]].concat();
            [
                vec![b'P'; PREFACE_SIZE],
                frame(HEADERS, 0, &path),
                frame(0, 0, &frame(HEADERS, 0, &block(0x04, "/?\""))),
                frame(HEADERS, 0, &block(0x44, "/?\"")),
                frame(HEADERS, PADDED | PRIORITY, &padded),
            ]
            .concat()
        };

        for size in 1..400 {
            let mut frames = Frames::default();
            let output = in_pieces(&connection("\""), size, |piece| frames.escape(piece));
            assert_eq!(output, connection("%22"));
        }
    }

    #[tokio::test]
    async fn the_huffman_table_agrees_with_the_h2_crate() {
        use tokio::io::AsyncReadExt;

        let text: Vec<u8> = (b'!'..=b'~').chain(*b" a").collect();
        let (near, mut far) = tokio::io::duplex(4096);
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        let request = http::Request::get("http://a/").header("a", &text[..]);
        let _response = client
            .send_request(request.body(()).unwrap(), true)
            .unwrap();
        tokio::spawn(connection);

        far.read_exact(&mut [0; PREFACE_SIZE]).await.unwrap();
        let (mut head, mut block) = ([0; FRAME_HEAD], Vec::new());
        while head[3] != HEADERS {
            far.read_exact(&mut head).await.unwrap();
            block.resize(usize::from(head[2]), 0);
            far.read_exact(&mut block).await.unwrap();
        }
        let mut suffixes = (0..block.len()).filter_map(|start| decode_huffman(&block[start..]));
        assert!(suffixes.any(|decoded| decoded == text));
    }

    proptest! {
        #[test]
        fn any_header_block_stays_one_frame(flags: u8, mut block: Vec<u8>, is_path: bool) {
            if is_path {
                block.insert(0, 0x04);
            }
            if let Some(escaped) = escape_frame(&frame(HEADERS, flags, &block)) {
                prop_assert_eq!(&frame(HEADERS, flags, &escaped[FRAME_HEAD..]), &escaped);
            }
        }
    }
}
