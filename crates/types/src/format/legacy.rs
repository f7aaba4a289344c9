//! Reads the extension fields that formats up to 5 keep elsewhere.
//!
//! They store the client diff of a service as a label, and the extension fields of a node's
//! description as plugins. The rest of the code sees only the extension fields.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{CURRENT, Format};
use crate::{
    extension::{Extensions, Fields, NodeDescriptionExtensions},
    object::NodeDescription,
    spec::ServiceSpec,
};

const PLUGIN_TYPE: &str = "Tunnel";

fn is_legacy() -> bool {
    CURRENT.get() < Format::Six
}

// `ServiceSpec` and `NodeDescription` use `remote = "Self"`, so serde derives their encoding as inherent functions. The trait
// implementations below wrap those functions.

impl Serialize for ServiceSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for ServiceSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut spec = Self::deserialize(deserializer)?;
        if is_legacy() {
            spec.extensions.client_diff = spec.labels.remove(Self::RESERVED_LABEL);
        }
        Ok(spec)
    }
}

impl Serialize for NodeDescription {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for NodeDescription {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut description = Self::deserialize(deserializer)?;
        if !is_legacy() {
            return Ok(description);
        }
        let (mut key, mut fields) = (None, Fields::default());
        let plugins = &mut description.plugins;
        for (_, name) in plugins.extract_if(.., |(kind, _)| kind == PLUGIN_TYPE) {
            if let Some((tag, json)) = name.split_once('=') {
                let tag = tag.parse().map_err(de::Error::custom)?;
                fields.0.insert(tag, json.to_owned());
            } else {
                key = Some(name.parse().map_err(de::Error::custom)?);
            }
        }
        description.extensions =
            NodeDescriptionExtensions::from_fields(fields).map_err(de::Error::custom)?;
        description.extensions.tunnel_key = key;
        Ok(description)
    }
}
