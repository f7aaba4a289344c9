//! The command line's grammar, and usage errors in Docker's format.

mod grammar;
mod groups;
mod hints;
mod parse;
mod refusal;
mod shape;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    grammar::{Cli, Global, TopCommand},
    parse::parse,
    refusal::Refusal,
    shape::{Extension, below, ends_flags, takes_a_word, usage, value_name},
};
pub use shape::{command, shape};
