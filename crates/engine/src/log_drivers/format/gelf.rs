//! GELF 1.1, Graylog's format: JSON that is compressed and chunked for UDP.

use std::io::Write as _;

use flate2::{
    Compression,
    write::{GzEncoder, ZlibEncoder},
};
use serde_json::{Map, Value, json};
use shoal_runtime::LogLine;
use shoal_types::spec::Packing;

use super::{severity, text};
use crate::log_drivers::origin::Origin;

/// A chunk size that fits the MTU of any common path.
const CHUNK: usize = 1420;
const HEADER: usize = 12;
const MARK: [u8; 2] = [0x1e, 0x0f];
const CHUNKS_MAX: usize = 128;

pub(super) fn message(origin: &Origin, hostname: &str, line: &LogLine) -> Vec<u8> {
    #[expect(
        clippy::cast_precision_loss,
        reason = "a timestamp in milliseconds fits in a float"
    )]
    let seconds = |at: jiff::Timestamp| at.as_millisecond() as f64 / 1000.0;
    let mut fields = Map::new();
    for (key, value) in &origin.chosen {
        let key = format!("_{}", key.trim_start_matches('_'));
        fields.insert(key, Value::from(value.as_str()));
    }
    let own = json!({
        "version": "1.1",
        "host": hostname,
        "short_message": String::from_utf8_lossy(text(line)),
        "timestamp": seconds(line.at),
        "level": severity(line),
        "_command": origin.command,
        "_container_id": origin.id,
        "_container_name": origin.name,
        "_created": origin.created.to_string(),
        "_image_id": origin.image_id,
        "_image_name": origin.image,
        "_tag": origin.tag,
    });
    if let Value::Object(own) = own {
        fields.extend(own);
    }
    serde_json::to_vec(&fields).expect("strings and numbers serialize to JSON")
}

/// Appends the zero byte that ends each message on a stream connection.
pub(super) fn ended(mut message: Vec<u8>) -> Vec<u8> {
    message.push(0);
    message
}

pub(super) fn packed(message: &[u8], packing: Packing) -> Vec<u8> {
    let into = Vec::with_capacity(message.len());
    let packed = match packing {
        Packing::Plain => return message.to_vec(),
        Packing::Gzip(level) => {
            let mut encoder = GzEncoder::new(into, Compression::new(level));
            encoder.write_all(message).and_then(|()| encoder.finish())
        }
        Packing::Zlib(level) => {
            let mut encoder = ZlibEncoder::new(into, Compression::new(level));
            encoder.write_all(message).and_then(|()| encoder.finish())
        }
    };
    packed.expect("writing to a Vec cannot fail")
}

/// Splits a message into chunks, each with a header. A message that needs too many chunks is truncated, which happens only if it
/// is incompressible.
pub(super) fn chunks(message: &[u8]) -> Vec<Vec<u8>> {
    if message.len() <= CHUNK {
        return vec![message.to_vec()];
    }
    let id: [u8; 8] = rand::random();
    let pieces: Vec<&[u8]> = message.chunks(CHUNK - HEADER).take(CHUNKS_MAX).collect();
    let count = u8::try_from(pieces.len()).expect("128 at most");
    let chunk = |(number, piece): (u8, &&[u8])| {
        let mut chunk = MARK.to_vec();
        chunk.extend(id);
        chunk.extend([number, count]);
        chunk.extend(*piece);
        chunk
    };
    (0..).zip(&pieces).map(chunk).collect()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::{GzDecoder, ZlibDecoder};
    use shoal_runtime::Stream;

    use super::*;
    use crate::log_drivers::{format::tests::line, origin::tests::origin};

    #[test]
    fn a_message_says_what_graylog_shows() {
        let mut origin = origin();
        let chosen = [("tier", "front"), ("_x", "1"), ("short_message", "no")];
        origin.chosen = chosen.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        let message = message(&origin, "node", &line("hello\n", Stream::Stdout));
        let message: Value = serde_json::from_slice(&message).unwrap();
        assert_eq!(message["short_message"], "hello");
        assert_eq!(message["timestamp"], 1_770_091_506.789);
        assert_eq!(message["level"], 6);
        assert_eq!(message["_tier"], "front");
        assert_eq!(message["_x"], "1");
        assert_eq!(message["_container_name"], "web.1.x");
    }

    #[test]
    fn long_messages_come_whole_out_of_their_packets() {
        let message: Vec<u8> = (0..50_000_u32).flat_map(u32::to_le_bytes).collect();
        let gzip = packed(&message[..4000], Packing::Gzip(1));
        let mut found = Vec::new();
        GzDecoder::new(&*gzip).read_to_end(&mut found).unwrap();
        assert_eq!(found, &message[..4000]);
        let zlib = packed(&message[..4000], Packing::Zlib(9));
        let mut found = Vec::new();
        ZlibDecoder::new(&*zlib).read_to_end(&mut found).unwrap();
        assert_eq!(found, &message[..4000]);

        for length in [1, CHUNK, CHUNK + 1, 100_000, 180_224] {
            let chunks = chunks(&message[..length]);
            assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK));
            if length <= CHUNK {
                assert_eq!(chunks, [&message[..length]]);
                continue;
            }
            let count = chunks.len();
            let whole = chunks.iter().enumerate().flat_map(|(number, chunk)| {
                assert_eq!(chunk[..10], chunks[0][..10]);
                assert_eq!(
                    [usize::from(chunk[10]), usize::from(chunk[11])],
                    [number, count]
                );
                chunk[HEADER..].to_vec()
            });
            assert_eq!(whole.collect::<Vec<_>>(), &message[..length]);
        }
        assert_eq!(chunks(&message).len(), CHUNKS_MAX);
    }
}
