//! The first request of a connection to the API.

#[path = "../../../crates/engine-api/src/server/first_line/request.rs"]
mod parser;

use self::parser::{Read, UPGRADE};

pub fn run(input: &[u8]) {
    let [whole, split] = super::piece_sizes(input).map(|size| {
        let mut read = Read::default();
        input.chunks(size).for_each(|piece| read.take(piece));
        (read.bytes, read.is_held, read.is_upgraded)
    });
    assert_eq!(whole, split);
    let (output, is_held, is_upgraded) = whole;

    // httparse decides where the head ends, as it does in hyper.
    let mut headers = [httparse::EMPTY_HEADER; 100];
    let mut request = httparse::Request::new(&mut headers);
    let Ok(httparse::Status::Complete(size)) = request.parse(&output) else {
        return;
    };
    assert!(!is_held, "a complete head is held back");
    assert!(input.ends_with(&output[size..]), "the body has changed");

    let names = request.headers.iter().map(|header| header.name);
    let upgrades = names.filter(|name| name.eq_ignore_ascii_case("upgrade"));
    assert!(!is_upgraded || upgrades.count() == 1);

    let line = input.iter().take_while(|&&byte| byte != b'\n');
    let escaped = line.filter(|byte| b"\"<>".contains(byte)).count();
    let added = 2 * escaped + usize::from(is_upgraded) * UPGRADE.len();
    assert_eq!(output.len(), input.len() + added);
}
