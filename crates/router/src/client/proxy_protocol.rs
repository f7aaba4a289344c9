//! A parser for the PROXY protocol, versions 1 and 2.
//!
//! The crate ppp is not used, because it rejects a valid header that has arrived only up to the
//! space before its last port.

use std::net::IpAddr;

const V1: &[u8] = b"PROXY ";
const V1_MAX_LENGTH: usize = 107;
const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const V2_MAX_LENGTH: usize = 4096;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Parsed {
    Incomplete,
    Invalid,
    /// The header's length and source address. Without a header, the length is 0.
    Complete(usize, Option<IpAddr>),
}

/// Parses the optional header at the start of a connection.
pub(crate) fn parse(input: &[u8]) -> Parsed {
    if input.starts_with(V1) {
        parse_v1(&input[..input.len().min(V1_MAX_LENGTH)])
    } else if let Some(rest) = input.strip_prefix(V2) {
        parse_v2(rest)
    } else if V1.starts_with(input) || V2.starts_with(input) {
        Parsed::Incomplete
    } else {
        Parsed::Complete(0, None)
    }
}

fn parse_v1(input: &[u8]) -> Parsed {
    let Some(end) = input.windows(2).position(|pair| pair == b"\r\n") else {
        return match input.len() {
            V1_MAX_LENGTH => Parsed::Invalid,
            _ => Parsed::Incomplete,
        };
    };
    let line = String::from_utf8_lossy(&input[V1.len()..end]);
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["UNKNOWN", ..] => Parsed::Complete(end + 2, None),
        ["TCP4" | "TCP6", source, _, _, _] => match source.parse() {
            Ok(source) => Parsed::Complete(end + 2, Some(source)),
            Err(_) => Parsed::Invalid,
        },
        _ => Parsed::Invalid,
    }
}

fn parse_v2(input: &[u8]) -> Parsed {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    let Some((&[command, family, high, low], rest)) = input.split_first_chunk() else {
        return Parsed::Incomplete;
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > V2_MAX_LENGTH {
        return Parsed::Invalid;
    }
    let Some(addresses) = rest.get(..length) else {
        return Parsed::Incomplete;
    };
    let source = match (command, family >> 4) {
        (PROXY, 1) if length >= 12 => addresses.first_chunk::<4>().map(|&ip| ip.into()),
        (PROXY, 2) if length >= 36 => addresses.first_chunk::<16>().map(|&ip| ip.into()),
        (LOCAL, _) | (PROXY, 0 | 3) => None,
        _ => return Parsed::Invalid,
    };
    Parsed::Complete(V2.len() + 4 + length, source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_is_incomplete_until_its_last_byte() {
        let v2 = [V2, &[0x21, 0x11, 0, 12, 192, 0, 2, 1], &[0; 8]].concat();
        let local = [V2, &[0x20, 0, 0, 0]].concat();
        for (header, source) in [
            (&b"PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n"[..], "192.0.2.1"),
            (b"PROXY TCP6 2001:db8::1 ::1 1 2\r\n", "2001:db8::1"),
            (b"PROXY UNKNOWN\r\n", ""),
            (&v2, "192.0.2.1"),
            (&local, ""),
        ] {
            for end in 0..header.len() {
                assert_eq!(parse(&header[..end]), Parsed::Incomplete);
            }
            let expected = Parsed::Complete(header.len(), source.parse().ok());
            assert_eq!(parse(&[header, b"GET /"].concat()), expected);
        }
    }

    #[test]
    fn other_input_is_passed_on_or_refused() {
        assert_eq!(parse(b"POST /"), Parsed::Complete(0, None));
        assert_eq!(parse(b"PROXY TCP4 x y 1 2\r\n"), Parsed::Invalid);
        assert_eq!(parse(&[V1, &[b'x'; 200]].concat()), Parsed::Invalid);
        assert_eq!(parse(&[V2, &[0x21, 0x11, 0, 0]].concat()), Parsed::Invalid);
        assert_eq!(parse(&[V2, &[0x21, 0x11, 99, 0]].concat()), Parsed::Invalid);
    }
}
