//! Cluster images: images that were built or loaded on a manager, and that nodes copy from each other.
//!
//! A spec refers to a cluster image as `name:tag@sha256:ID`. The ID is the digest of the image's configuration, which lists
//! the digests of the uncompressed layers. It is therefore the same on every node, however the layers are compressed.

use serde::{Deserialize, Serialize};

pub use crate::labels::KEEP_LABEL;
use crate::{ServiceId, spec::TaskSpec};

/// A node's obligation for one image in its assignments. Each variant includes the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ImageRole {
    /// Do not prune the image.
    Keep,
    /// The image is a cluster image: also report its [`CopyStatus`].
    Report,
    /// Also fetch the image if it is missing.
    Copy,
}

/// The status of a node's copy of a cluster image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyStatus {
    Present,
    /// The node's last attempt to fetch the image failed.
    Failed,
    /// The node has the image, but cannot send all of its layers until it has fetched them again.
    Damaged,
}

/// A service, and the reference of one of its images.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ImageUse {
    pub service: ServiceId,
    pub image: String,
}

/// A node's assignment for a [private image](TaskSpec::private_image).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateImage {
    pub used: ImageUse,
    /// The service has obtained the image before, so its credentials are not checked again.
    pub is_granted: bool,
    /// The service's credentials, if the node must get a copy even without a task.
    pub copy_with: Option<String>,
}

/// Returns the digest of a reference of the form `name@digest`.
pub fn digest_of(reference: &str) -> Option<&str> {
    reference.split_once('@').map(|(_, digest)| digest)
}

/// Returns a reference without its digest.
pub fn tag_of(reference: &str) -> &str {
    reference
        .split_once('@')
        .map_or(reference, |(name, _)| name)
}

/// Returns a reference without its tag and digest.
pub fn repository_of(reference: &str) -> &str {
    let name = tag_of(reference);
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(name, |(repository, _)| repository)
}

impl TaskSpec {
    /// Returns the spec's image, if it comes from a registry and has a digest and credentials.
    pub fn private_image(&self) -> Option<&str> {
        let container = &self.container;
        let is_private = container.registry_auth.is_some()
            && self.extensions.image_origin.is_none()
            && digest_of(&container.image).is_some();
        is_private.then_some(container.image.as_str())
    }

    /// Returns the ID of the spec's image, if it is a cluster image.
    pub fn cluster_image(&self) -> Option<&str> {
        digest_of(&self.container.image).filter(|_| self.extensions.image_origin.is_some())
    }
}
