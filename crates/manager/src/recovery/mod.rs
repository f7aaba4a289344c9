//! The backup of the cluster itself.

mod archive;
mod content;

pub(crate) use self::{archive::back_up, content::fingerprint};
