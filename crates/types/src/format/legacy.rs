//! The encoding of certain extension fields in formats up to 5.
//!
//! Release 0.2.0 stores the client diff of a service as a label, and the tunnel key of a node as a plugin. Encoding them
//! the same way keeps them readable by that release, so they never require format 6. The rest of the code sees only the
//! extension fields.
//!
//! A node sends its description before it knows the cluster's feature level. Its other extension fields therefore follow
//! the key as plugins of the same type, which release 0.2.0 stores and does not show.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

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
        if !is_legacy() || self.extensions.client_diff.is_none() {
            return Self::serialize(self, serializer);
        }
        let mut spec = self.clone();
        let diff = spec.extensions.client_diff.take();
        let label = diff.map(|diff| (Self::RESERVED_LABEL.to_owned(), diff));
        spec.labels.extend(label);
        Self::serialize(&spec, serializer)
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
        if !is_legacy() {
            return Self::serialize(self, serializer);
        }
        let mut description = self.clone();
        let mut extensions = std::mem::take(&mut description.extensions);
        // The key must come first, because release 0.2.0 parses the first plugin of this type as the key. If parsing fails,
        // that release treats the node as having no key.
        let key = extensions.tunnel_key.take().map(|key| key.to_string());
        let Fields(fields) = extensions.to_fields().map_err(ser::Error::custom)?;
        let fields = fields.iter().map(|(tag, json)| format!("{tag}={json}"));
        let names = key.into_iter().chain(fields);
        let plugins = names.map(|name| (PLUGIN_TYPE.to_owned(), name));
        description.plugins.extend(plugins);
        Self::serialize(&description, serializer)
    }
}

impl<'de> Deserialize<'de> for NodeDescription {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut description = Self::deserialize(deserializer)?;
        if !is_legacy() {
            // No node sends such a plugin. Stored in an older format, it would be read as a field,
            // and could make a committed log entry undecodable.
            description.plugins.retain(|(kind, _)| kind != PLUGIN_TYPE);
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
