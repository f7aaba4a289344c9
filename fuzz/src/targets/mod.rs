//! One module for each target.

mod codec;
mod cron;
mod dns;
mod dockerfile;
mod first_line;
mod format;
mod framing;
mod path;
mod placeholders;
mod proxy_protocol;
mod query;
mod request;
mod route;
mod tar;
mod words;

/// Parses arbitrary bytes, and panics if the parser breaks a rule.
pub type Target = fn(&[u8]);

pub const TARGETS: &[(&str, Target)] = &[
    ("codec", codec::run),
    ("cron", cron::run),
    ("dns", dns::run),
    ("dockerfile", dockerfile::run),
    ("first_line", first_line::run),
    ("format", format::run),
    ("framing", framing::run),
    ("path", path::run),
    ("placeholders", placeholders::run),
    ("proxy_protocol", proxy_protocol::run),
    ("query", query::run),
    ("request", request::run),
    ("route", route::run),
    ("tar", tar::run),
    ("words", words::run),
];

/// Returns the sizes of the pieces in which a stream arrives: all at once, and a few bytes each.
fn piece_sizes(input: &[u8]) -> [usize; 2] {
    [usize::MAX, 1 + input.len() % 7]
}
