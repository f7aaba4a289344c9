//! Checks the image reference of a spec.

use shoal_image_name::reference::{ParseReferenceError, Reference};

use super::error::{Result, SpecError};

/// Checks the syntax of a container spec's image reference, with Docker's error messages.
pub(super) fn image_reference(image: &str) -> Result<()> {
    let Err(error) = Reference::parse(image) else {
        return Ok(());
    };
    let invalid = format!("ContainerSpec: \"{image}\" is not a valid repository/tag");
    let message = match error {
        _ if image.is_empty() => "ContainerSpec: image reference must be provided".to_owned(),
        ParseReferenceError::TooLong | ParseReferenceError::TagTooLong => {
            format!("{invalid}: a name has at most 255 characters, a tag 128")
        }
        _ => invalid,
    };
    Err(SpecError::invalid(
        "TaskTemplate.ContainerSpec.Image",
        message,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_references_follow_dockers_grammar() {
        let digest = "a".repeat(64);
        for good in [
            "nginx",
            "nginx:1.27",
            "a/b/c:T_g-1.0",
            "localhost:5000/x",
            "registry.example.com:443/a-b/c__d:x",
            "Host/x",
            "library/nginx:latest",
            &format!("ghcr.io/x/y-z_1@sha256:{digest}"),
            &format!("nginx:1.27@sha256:{digest}"),
            &format!("n@sha256:{digest}"),
        ] {
            assert_eq!(image_reference(good), Ok(()), "{good}");
        }
        for bad in [
            "",
            "Nginx",
            ":x",
            "a//b",
            "/a",
            "a/",
            "a:",
            "a: b",
            "-a",
            "a..b",
            "a@sha256:1",
            "a@x",
            "a@sha256:xyz",
            "a b",
            &digest,
            "a:b:c",
        ] {
            assert!(image_reference(bad).is_err(), "{bad}");
        }
    }
}
