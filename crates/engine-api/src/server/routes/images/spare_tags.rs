//! Selects the tags that `image prune --all` removes from an image that containers use.

use shoal_engine::{
    Snapshot,
    image::{HELLO_REFERENCE, Image, Reference},
};

/// Returns the tags that no container was created with. An image of tasks or mounts keeps all tags.
pub(super) fn of(image: &Image, users: usize, containers: &[Snapshot]) -> Vec<String> {
    let standalone = containers.iter().filter(|container| {
        !container.is_managed && container.desired.image_id == image.id.as_str()
    });
    let requested: Vec<&str> = standalone
        .map(|container| container.spec().image.as_str())
        .collect();
    if requested.len() < users {
        return Vec::new();
    }
    select(&image.repo_tags, &requested)
}

/// Never selects all tags, so that the image keeps a name.
fn select(tags: &[String], requested: &[&str]) -> Vec<String> {
    let references = requested
        .iter()
        .filter_map(|name| Reference::parse(name).ok());
    let references: Vec<_> = references.map(Reference::with_default_tag).collect();
    let is_used = |tag: &str| {
        references.iter().any(|used| match used.digest() {
            // A digest would be removed with the last tag of its repository.
            Some(_) => Reference::parse(tag).is_ok_and(|tag| tag.name() == used.name()),
            None => used.familiar() == tag,
        })
    };

    let mut spare = tags.to_vec();
    spare.retain(|tag| tag != HELLO_REFERENCE && !is_used(tag));
    if spare.len() == tags.len() {
        spare.pop();
    }
    spare
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_keeps_the_tags_that_containers_need() {
        let tags = ["a:1", "a:latest", "b:1"].map(str::to_owned);
        let digest = format!("a@sha256:{}", "0".repeat(64));

        assert_eq!(select(&tags, &["0123456789ab"]), ["a:1", "a:latest"]);
        assert_eq!(select(&tags, &["docker.io/library/a"]), ["a:1", "b:1"]);
        assert_eq!(select(&tags, &["a:1", "b:1"]), ["a:latest"]);
        assert_eq!(select(&tags, &[&digest]), ["b:1"]);
    }
}
