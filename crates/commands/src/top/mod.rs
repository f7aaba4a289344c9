//! `shoal top` without a container: the overview of the swarm in a terminal.
//!
//! `model` turns keys and responses into state, `render` turns the state into lines, and `screen` does the IO.

mod keys;
mod model;
mod render;
mod rows;
mod screen;
mod shell;
#[cfg(test)]
mod tests;

pub(crate) use self::screen::run;
