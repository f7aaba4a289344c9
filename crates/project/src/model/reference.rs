//! Image references on the command line.

use shoal_compose::syntax::BadValue;
use shoal_image_name::reference::ParseReferenceError::{TagTooLong, TooLong};

use crate::error::hints::REFERENCE;

pub use shoal_image_name::reference::Reference;

/// Parses a reference. `invalid` is the error message, unless a length limit is exceeded.
pub fn parse_or(text: &str, invalid: &str) -> Result<Reference, BadValue> {
    Reference::parse(text).map_err(|error| match error {
        TooLong | TagTooLong => BadValue::new(error.to_string()),
        _ => BadValue::new(format!("{invalid}{REFERENCE}")),
    })
}

/// Parses a reference, with the error messages of Docker's client.
pub fn parse(text: &str) -> Result<Reference, BadValue> {
    if text.chars().any(char::is_uppercase) {
        return parse_or(
            text,
            &format!("invalid reference format: repository name ({text}) must be lowercase"),
        );
    }
    parse_or(text, "invalid reference format")
}

/// Returns `NAME:TAG` without a digest, or `None` if the reference has no tag.
pub fn name_and_tag(reference: &Reference) -> Option<String> {
    Some(format!(
        "{}:{}",
        reference.familiar_name(),
        reference.tag()?
    ))
}

/// Shortens a reference for a table: the digest is left out if there is a tag.
pub fn shown(image: &str) -> String {
    let tagged = Reference::parse(image)
        .ok()
        .and_then(|reference| name_and_tag(&reference));
    tagged.unwrap_or_else(|| image.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_made_familiar_and_tagged() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let pinned = format!("alpine@{digest}");
        let cases = [
            ("alpine", "alpine:latest"),
            ("docker.io/library/alpine", "alpine:latest"),
            ("index.docker.io/me/app:1", "me/app:1"),
            ("localhost:5000/app", "localhost:5000/app:latest"),
            ("ghcr.io/me/app:v1", "ghcr.io/me/app:v1"),
            ("localhost/app", "localhost/app:latest"),
            ("[::1]:5000/app", "[::1]:5000/app:latest"),
            (&pinned, &pinned),
        ];
        for (text, familiar) in cases {
            assert_eq!(parse(text).unwrap().with_default_tag().familiar(), familiar);
        }
        let resolved = parse("a:1").unwrap().with_digest(digest.parse().unwrap());
        assert_eq!(resolved.familiar(), format!("a:1@{digest}"));
        assert_eq!(shown(&format!("alpine:3@{digest}")), "alpine:3");
        assert_eq!(shown(&pinned), pinned);
    }

    #[test]
    fn invalid_references_are_refused() {
        let id = "a".repeat(64);
        for text in [
            "",
            "Alpine",
            "a//b",
            "a:",
            "a@sha256:1",
            "-a",
            &id,
            "a b",
            "é",
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(
                error.starts_with("invalid reference format"),
                "{text}: {error}"
            );
        }
    }
}
