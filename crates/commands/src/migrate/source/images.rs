//! Finds the image of a container. A tag proves nothing, because it may have moved.

use serde_json::{Value, json};
use shoal_api_types::client::Client;
use shoal_types::spec::Platform;

use super::find;
use crate::{
    error::Result,
    json::text,
    migrate::protocol::{Survey, items},
};

/// Adds the image of `container` to the survey.
///
/// In the containerd store, each build deletes the tag's previous ID, even while a container uses
/// it. If nothing has changed, the new ID has the same manifest.
pub(super) async fn add(docker: &Client, survey: &mut Survey, container: &Value) -> Result {
    let (id, manifest) = (
        text(container, "/Image"),
        &container["ImageManifestDescriptor"],
    );
    let mut image = find(docker, &["images", id, "json"]).await?;
    if image.is_none() && !manifest.is_null() {
        let all = docker
            .get_untyped(&["images", "json"])
            .flag("manifests", true)
            .await?;
        let is_same =
            |other: &Value| other["ID"] == manifest["digest"] && other["Available"] == true;
        if let Some(other) = items(&all)
            .iter()
            .find(|other| items(&other["Manifests"]).iter().any(is_same))
        {
            image = find(docker, &["images", text(other, "/Id"), "json"]).await?;
        }
    }

    // Of a multi-platform image, Docker describes the host's variant instead of the container's.
    let architecture = manifest["platform"]["architecture"].as_str();
    let image = match image {
        Some(image) if architecture.is_none_or(|name| image["Architecture"] == name) => image,
        _ => json!({
            "Id": id,
            "ExportOf": container["Id"],
            "Config": {"Volumes": container["Config"]["Volumes"]},
            "Architecture": Platform::image_architecture(architecture.unwrap_or_else(|| text(&survey.info, "/Architecture"))),
            "Tagged": find(docker, &["images", text(container, "/Config/Image"), "json"]).await?,
        }),
    };
    survey
        .images
        .insert(text(container, "/Id").to_owned(), image);
    Ok(())
}
