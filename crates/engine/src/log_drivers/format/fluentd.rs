//! Fluentd's forward protocol, version 1: each batch is one `MessagePack` message.

use rmp::encode::{
    write_array_len, write_ext_meta, write_map_len, write_sint, write_str, write_uint,
};
use shoal_runtime::LogLine;

use super::{Batch, is_partial, text};
use crate::log_drivers::origin::Origin;

/// The protocol's extension type for timestamps with nanoseconds.
const EVENT_TIME: i8 = 0;

pub(super) fn load(origin: &Origin, precise: bool, acknowledged: bool, lines: &[LogLine]) -> Batch {
    let id: [u8; 16] = rand::random();
    let receipt = acknowledged.then(|| id.map(|byte| format!("{byte:02x}")).concat());
    let mut message = Vec::new();
    write(&mut message, origin, precise, receipt.as_deref(), lines)
        .expect("writing to a Vec cannot fail");
    Batch {
        packets: vec![message],
        receipt: receipt.map(String::into_bytes),
    }
}

fn write(
    into: &mut Vec<u8>,
    origin: &Origin,
    precise: bool,
    receipt: Option<&str>,
    lines: &[LogLine],
) -> Result<(), rmp::encode::ValueWriteError> {
    write_array_len(into, if receipt.is_some() { 3 } else { 2 })?;
    write_str(into, &origin.tag)?;
    write_array_len(into, count(lines.len()))?;
    for line in lines {
        write_array_len(into, 2)?;
        let seconds = line.at.as_second();
        if precise {
            write_ext_meta(into, 8, EVENT_TIME)?;
            // The protocol stores seconds in 32 bits, which is enough until the year 2106.
            let seconds = u32::try_from(seconds).unwrap_or(u32::MAX);
            let nanos = u32::try_from(line.at.subsec_nanosecond()).unwrap_or(0);
            into.extend(seconds.to_be_bytes());
            into.extend(nanos.to_be_bytes());
        } else {
            write_sint(into, seconds)?;
        }
        record(into, origin, line)?;
    }
    if let Some(receipt) = receipt {
        write_map_len(into, 2)?;
        write_str(into, "size")?;
        write_uint(into, lines.len() as u64)?;
        write_str(into, "chunk")?;
        write_str(into, receipt)?;
    }
    Ok(())
}

fn record(
    into: &mut Vec<u8>,
    origin: &Origin,
    line: &LogLine,
) -> Result<(), rmp::encode::ValueWriteError> {
    let text = String::from_utf8_lossy(text(line));
    let name = format!("/{}", origin.name);
    let own = [
        ("container_id", &*origin.id),
        ("container_name", &*name),
        ("source", line.stream.name()),
        ("log", &*text),
    ];
    let partial = is_partial(line).then_some(("partial_message", "true"));
    let is_own = |key: &str| own.iter().any(|(name, _)| *name == key);
    let chosen = origin.chosen.iter().filter(|(key, _)| !is_own(key));
    let chosen = chosen.map(|(key, value)| (&**key, &**value));
    let fields: Vec<(&str, &str)> = own.into_iter().chain(partial).chain(chosen).collect();
    write_map_len(into, count(fields.len()))?;
    for (key, value) in fields {
        write_str(into, key)?;
        write_str(into, value)?;
    }
    Ok(())
}

fn count(length: usize) -> u32 {
    u32::try_from(length).expect("the length fits in 32 bits")
}

#[cfg(test)]
mod tests {
    use shoal_runtime::Stream;

    use super::*;
    use crate::log_drivers::{format::tests::line, origin::tests::origin};

    fn has(message: &[u8], part: &[u8]) -> bool {
        message.windows(part.len()).any(|window| window == part)
    }

    #[test]
    fn lines_go_in_one_message_that_can_be_acknowledged() {
        let lines = [line("one\n", Stream::Stdout), line("half", Stream::Stderr)];
        let plain = load(&origin(), false, false, &lines);
        assert_eq!(plain.receipt, None);
        let message = &plain.packets[0];
        // [tag, [[time, {…}], [time, {…}]]]
        assert_eq!(message[..2], [0x92, 0xac]);
        assert_eq!(&message[2..14], b"0123456789ab");
        // At fixed offsets: two arrays of two elements, a 32-bit number and a map of four entries.
        assert_eq!(message[14..17], [0x92, 0x92, 0xce]);
        let seconds = u32::from_be_bytes(message[17..21].try_into().unwrap());
        assert_eq!(seconds, 1_770_091_506);
        assert_eq!(message[21], 0x84);
        assert!(has(message, b"\xa3log\xa3one") && has(message, b"\xa3log\xa4half"));
        assert!(has(message, b"\xafpartial_message\xa4true"));

        let precise = load(&origin(), true, true, &lines);
        let receipt = precise.receipt.unwrap();
        assert_eq!(receipt.len(), 32);
        let message = &precise.packets[0];
        assert_eq!(message[0], 0x93);
        assert_eq!(message[16..18], [0xd7, 0x00]);
        assert!(has(message, &[b"\xa5chunk\xd9\x20", &receipt[..]].concat()));
    }
}
