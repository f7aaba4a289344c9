//! Parses and checks the image names and platforms in requests.

use http::StatusCode;
use shoal_engine::image::{ParsePlatformError, ParseReferenceError, Platform, Reference};
use shoal_types::image::repository_of;

use crate::{
    server::{
        backend::Backend,
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire,
};

/// Refuses a malformed reference. If it is too long, the error states the limit.
pub(super) fn check_reference(text: &str) -> ApiResult<()> {
    let message = match Reference::parse(text) {
        Ok(_) => return Ok(()),
        Err(error @ (ParseReferenceError::TooLong | ParseReferenceError::TagTooLong)) => {
            error.to_string()
        }
        Err(_) => format!("invalid reference format: {text:?}"),
    };
    Err(ApiError::bad_request(message).with_code(wire::ErrorCode::InvalidReference))
}

/// Refuses a name that cannot be given to an image.
pub(super) fn check_target(text: &str) -> ApiResult<()> {
    check_reference(text)?;
    let target = Reference::parse_target(text);
    target
        .map(drop)
        .map_err(|error| ApiError::bad_request(error.to_string()))
}

/// Fails if the request names a platform that the image is not built for.
pub(super) fn check_platform(backend: &Backend, name: &str, query: &Query) -> ApiResult<()> {
    let wanted = platforms(query)?;
    if wanted.is_empty() {
        return Ok(());
    }
    let image = backend.engine.inspect_image(name)?;
    let config = image.config.oci();
    let variant = config
        .variant()
        .clone()
        .filter(|variant| !variant.is_empty());
    let parts = [
        Some(config.os().to_string()),
        Some(config.architecture().to_string()),
        variant,
    ];
    let has = parts.into_iter().flatten().collect::<Vec<_>>().join("/");
    let is_provided = |wanted: &Platform| has.parse().is_ok_and(|has| wanted.fits(&has));
    let Some(wanted) = wanted.iter().find(|wanted| !is_provided(wanted)) else {
        return Ok(());
    };
    let message = format!(
        "image with reference {name} was found but does not provide the specified platform ({wanted}): it is for {has}"
    );
    Err(ApiError::new(StatusCode::NOT_FOUND, message))
}

/// Strips Docker Hub's registry and `library/` from a name.
pub(super) fn familiar(reference: &str) -> &str {
    let of_hub = ["index.docker.io/", "docker.io/"];
    let found = of_hub.iter().find_map(|hub| reference.strip_prefix(hub));
    let name = found.unwrap_or(reference);
    name.strip_prefix("library/").unwrap_or(name)
}

/// Returns `name:tag`. As in Docker, a non-empty `tag` replaces a tag or digest in `name`.
pub(super) fn with_tag(name: &str, tag: &str) -> String {
    let last = name.rsplit('/').next().unwrap_or(name);
    match tag {
        "" if last.contains(':') || name.contains('@') => name.to_owned(),
        "" => format!("{name}:latest"),
        digest if digest.contains(':') => format!("{}@{digest}", repository_of(name)),
        tag => format!("{}:{tag}", repository_of(name)),
    }
}

/// Parses the `platform` parameter. Of several, returns the one that this node runs, because the node unpacks one platform of an
/// image.
pub(super) fn platform(query: &Query) -> ApiResult<Option<Platform>> {
    let (all, host) = (platforms(query)?, Platform::host());
    let native = all.iter().find(|platform| platform.fits(&host));
    Ok(native.or_else(|| all.first()).cloned())
}

/// Parses all `platform` parameters. Clients of API 1.52 can send several.
fn platforms(query: &Query) -> ApiResult<Vec<Platform>> {
    let given = query.all("platform").filter(|text| !text.is_empty());
    given.map(parse_platform).collect()
}

fn parse_platform(text: &str) -> ApiResult<Platform> {
    // Newer endpoints receive the platform as a JSON object instead of a string.
    let parts = wire::json::from_slice::<wire::OciPlatform>(text.as_bytes())
        .ok()
        .map(|platform| {
            let parts = [platform.os, platform.architecture, platform.variant];
            let known = parts.into_iter().filter(|part| !part.is_empty());
            known.collect::<Vec<_>>().join("/")
        });
    let parsed = parts.as_deref().unwrap_or(text).parse();
    parsed.map_err(|error: ParsePlatformError| ApiError::bad_request(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_a_tag_on_an_image_reference_replaces_its_previous_tag() {
        assert_eq!(with_tag("h:5000/a", ""), "h:5000/a:latest");
        assert_eq!(with_tag("h:5000/a:1", ""), "h:5000/a:1");
        assert_eq!(with_tag("a", "sha256:00"), "a@sha256:00");
        assert_eq!(with_tag("h:5000/a:old", "new"), "h:5000/a:new");
        assert_eq!(with_tag("a@sha256:00", "new"), "a:new");
        assert_eq!(repository_of("h:5000/a"), "h:5000/a");
        assert_eq!(repository_of("h:5000/a:1@sha256:00"), "h:5000/a");
    }
}
