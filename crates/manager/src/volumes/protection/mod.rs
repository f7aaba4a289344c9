//! Applies `x-protect`.
//!
//! `record` stores the options that `strength` combines, and `conversion` creates the image.
//! `notes` describes the `forecast` of the result in the plan of a deployment.

pub(crate) mod conversion;
pub(crate) mod forecast;
pub(crate) mod notes;
pub(crate) mod record;
pub(crate) mod strength;

pub(crate) use self::{
    conversion::{Conversion, conversions},
    record::record,
    strength::retention,
};
