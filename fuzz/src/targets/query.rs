//! The escaping of queries in HTTP/1 request lines and HTTP/2 frames.

#[path = "../../../crates/router/src/client/query.rs"]
mod parser;

use self::parser::{Frames, Line};

pub fn run(input: &[u8]) {
    check(input, || Line::Method, Line::escape);
    check(input, Frames::default, Frames::escape);
}

fn check<T>(input: &[u8], new: fn() -> T, escape: fn(&mut T, &[u8]) -> Option<Vec<u8>>) {
    let [whole, split] = super::piece_sizes(input).map(|size| {
        let (mut state, mut output) = (new(), Vec::new());
        for piece in input.chunks(size) {
            output.extend_from_slice(escape(&mut state, piece).as_deref().unwrap_or(piece));
        }
        output
    });

    assert_eq!(whole, split);
    assert_eq!(escape(&mut new(), &whole), None);
}
