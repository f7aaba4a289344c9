//! Secrets and configs (moby `api/types/swarm/{secret,config}.go`).

use super::{
    common::{Map, Version, object},
    json::base64_bytes,
    service::DriverConfig,
    time::Time,
};

object! {
    /// A secret or a config. They have the same fields, except that a config has no driver.
    Secret {
        id: String = "ID";
        version: Version = "Version";
        created_at: Time = "CreatedAt";
        updated_at: Time = "UpdatedAt";
        spec: SecretSpec = "Spec";
    }

    SecretSpec {
        name: String = "Name" omitempty;
        labels: Map = "Labels";
        /// Responses contain the data of a config, but never that of a secret.
        #[serde(with = "base64_bytes")]
        data: Vec<u8> = "Data" omitempty;
        driver: Option<DriverConfig> = "Driver" omitempty;
        templating: Option<DriverConfig> = "Templating" omitempty;
    }

    /// The response to the creation of an object.
    Created {
        id: String = "ID";
    }
}
