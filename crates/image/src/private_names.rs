//! The names of the images that a deploy token builds.

use serde_json::json;

use crate::digest::Digest;

/// The top-level domain is reserved, so no pull can replace such an image.
const REGISTRY: &str = "stack.invalid";

/// Returns the start of the private image names of `stack`, such as `stack.invalid/shop/`.
pub fn private_prefix(stack: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let mut words = stack.split(['-', '_']);
    if words.all(|word| !word.is_empty() && word.bytes().all(is_plain)) {
        return format!("{REGISTRY}/{stack}/");
    }

    // Not every stack name is a valid path component.
    let digest = Digest::of(json!(stack).to_string().as_bytes());
    format!("{REGISTRY}/x.{}/", digest.hex())
}
