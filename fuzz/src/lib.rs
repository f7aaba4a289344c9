//! Fuzz targets for Shoal's parsers. See `README.md`.

#![allow(
    clippy::unwrap_used,
    reason = "a target reports a failure by panicking"
)]
#![allow(
    dead_code,
    unreachable_pub,
    unused_imports,
    unfulfilled_lint_expectations,
    clippy::pedantic,
    reason = "the included files are used only in part, and are linted in their own crates"
)]

// The included files import `percent`, `syntax` and `image` from these crates.
extern crate self as shoal_api_types;
extern crate self as shoal_compose;
extern crate self as shoal_engine;

mod imports;
mod peer;
mod targets;

use imports::*;
pub use targets::{TARGETS, Target};
