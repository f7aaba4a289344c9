//! Reads the container settings in an image's configuration.

use std::{collections::BTreeMap, sync::LazyLock};

use oci_spec::image::Config;
use shoal_image::Image;

/// Returns the container settings in an image's configuration, or empty settings if there are none.
pub fn image_config(image: Option<&Image>) -> &Config {
    static EMPTY: LazyLock<Config> = LazyLock::new(Config::default);
    let config = image.and_then(|image| image.config.oci().config().as_ref());
    config.unwrap_or(&EMPTY)
}

/// Returns the labels of an image.
pub fn image_labels(image: Option<&Image>) -> BTreeMap<String, String> {
    let labels = image_config(image).labels().clone();
    labels.into_iter().flatten().collect()
}
