//! The PROXY protocol header at the start of a connection.

#[path = "../../../crates/router/src/client/proxy_protocol.rs"]
mod parser;

use std::net::Ipv6Addr;

use self::parser::{Parsed, parse};

pub fn run(input: &[u8]) {
    let parsed = parse(input);
    for end in 0..input.len().min(256) {
        let early = parse(&input[..end]);
        assert!(early == Parsed::Incomplete || early == parsed);
    }

    match parsed {
        Parsed::Incomplete => assert!(input.len() < 16 + 4096, "the buffer is unbounded"),
        Parsed::Invalid => {}
        Parsed::Complete(0, source) => assert_eq!(source, None),
        Parsed::Complete(length, _) => {
            assert_eq!(parse(&input[..length]), parsed);
            assert_eq!(parse(&input[..length - 1]), Parsed::Incomplete);
        }
    }

    if let Some(octets) = input.last_chunk::<16>() {
        let source = Ipv6Addr::from(*octets);
        let v1 = format!("PROXY TCP6 {source} ::1 1 2\r\n").into_bytes();
        let v2 = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x21\0\x24"[..], octets, &[0; 20]].concat();
        for header in [v1, v2] {
            let expected = Parsed::Complete(header.len(), Some(source.into()));
            assert_eq!(parse(&[&header, input].concat()), expected);
        }
    }
}
