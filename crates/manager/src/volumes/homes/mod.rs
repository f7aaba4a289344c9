//! Selects one of the existing copies as the home, or gives the home up. No data is transferred.

pub(crate) mod adopt;
pub(crate) mod directories;
pub(crate) mod merge;
pub(crate) mod request;
pub(crate) mod retire;
