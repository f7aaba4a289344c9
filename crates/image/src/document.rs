//! An image's configuration document: the OCI fields, Docker's additions, and the exact bytes.

use std::{sync::Arc, time::Duration};

use oci_spec::image::ImageConfiguration;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;
use shoal_go_json::{Document, ReadError, Schema};

use crate::{
    digest::{Digest, ImageId},
    platform::{Platform, host_architecture},
};

/// The bytes are not an image configuration.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    #[error("malformed image configuration")]
    Parse(#[from] ReadError),
    #[error("image configuration has no rootfs")]
    NoRootFs,
    #[error("the image has {count} layers; overlayfs supports at most {max}", max = MAX_LAYERS)]
    TooManyLayers { count: usize },
    #[error("invalid image configuration")]
    DiffId(#[from] crate::digest::ParseDigestError),
    #[error("image is for operating system {0:?}; only linux images can run")]
    OperatingSystem(String),
}

/// `OVL_MAX_STACK` of the kernel's fs/overlayfs.
pub(crate) const MAX_LAYERS: usize = 500;

/// The fields of an image's `config` object.
#[rustfmt::skip]
pub const CONFIG_SCHEMA: Schema = Schema {
    fields: &[
        "ArgsEscaped", "Cmd", "Entrypoint", "Env", "ExposedPorts", "Labels", "OnBuild", "Shell", "StopSignal",
        "StopTimeout", "User", "Volumes", "WorkingDir",
    ],
    nested: &[("Healthcheck", Schema {
        fields: &["Interval", "Retries", "StartInterval", "StartPeriod", "Test", "Timeout"],
        nested: &[],
    })],
};

#[rustfmt::skip]
const SCHEMA: Schema = Schema {
    fields: &[
        "architecture", "author", "comment", "container", "container_config", "created", "docker_version", "os",
        "os.features", "os.version", "variant",
    ],
    nested: &[
        ("config", CONFIG_SCHEMA),
        ("history", Schema { fields: &["author", "comment", "created", "created_by", "empty_layer"], nested: &[] }),
        ("rootfs", Schema { fields: &["diff_ids", "type"], nested: &[] }),
    ],
};

/// Docker's additions to the OCI image configuration (moby `api/types/container/config.go`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DockerFields {
    pub healthcheck: Option<Healthcheck>,
    /// The shell of the Dockerfile's shell form.
    pub shell: Option<Vec<String>>,
    pub on_build: Vec<String>,
    /// Seconds between the stop signal and SIGKILL.
    pub stop_timeout: Option<i64>,
    pub docker_version: Option<String>,
    pub comment: Option<String>,
}

/// A container's health check. A zero value selects the default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Healthcheck {
    /// `["NONE"]`, `["CMD", args…]` or `["CMD-SHELL", command]`.
    pub test: Vec<String>,
    pub interval: Duration,
    pub timeout: Duration,
    pub start_period: Duration,
    pub start_interval: Duration,
    pub retries: u32,
}

/// A parsed configuration. Derefs to the OCI part.
#[derive(Debug, Clone, derive_more::Deref)]
pub struct ImageDocument {
    raw: Arc<[u8]>,
    #[deref]
    oci: ImageConfiguration,
    docker: DockerFields,
    diff_ids: Vec<Digest>,
}

impl ImageDocument {
    pub fn parse(raw: &[u8]) -> Result<Self, DocumentError> {
        let document = Document::parse(raw)?;
        let wire: DockerDocument = document.read()?;
        if wire.rootfs.is_none() {
            return Err(DocumentError::NoRootFs);
        }
        let mut oci: ImageConfiguration = document.read()?;
        default_platform(&mut oci);
        let os = oci.os().to_string();
        if os != "linux" {
            return Err(DocumentError::OperatingSystem(os));
        }
        let diff_ids: Vec<Digest> = oci
            .rootfs()
            .diff_ids()
            .iter()
            .map(|id| id.parse())
            .collect::<Result<_, _>>()?;
        if diff_ids.len() > MAX_LAYERS {
            return Err(DocumentError::TooManyLayers {
                count: diff_ids.len(),
            });
        }
        let mut docker = DockerFields::from(wire);
        // Docker shows the comment of the last step for an image without a comment of its own.
        let last_step = oci.history().as_deref().and_then(<[_]>::last);
        docker.comment = docker.comment.or_else(|| last_step?.comment().clone());
        Ok(Self {
            raw: raw.into(),
            docker,
            oci,
            diff_ids,
        })
    }

    /// The bytes whose digest is the image's id.
    pub fn raw(&self) -> &[u8] {
        &self.raw
    }

    /// Returns the document for editing, with the known keys in their standard spelling. Use this instead of parsing
    /// [`raw`](Self::raw), whose keys may be in any case.
    pub fn to_value(&self) -> Value {
        let document = Document::parse(&self.raw).expect("the bytes were parsed before");
        document.canonical(&SCHEMA)
    }

    pub fn oci(&self) -> &ImageConfiguration {
        &self.oci
    }

    pub fn docker(&self) -> &DockerFields {
        &self.docker
    }

    /// Digests of the uncompressed layer archives, lowest first.
    pub fn diff_ids(&self) -> &[Digest] {
        &self.diff_ids
    }

    pub fn platform(&self) -> Platform {
        Platform {
            architecture: self.architecture().to_string(),
            os: self.os().to_string(),
            os_version: self.os_version().clone(),
            variant: self.variant().clone(),
        }
    }

    pub fn id(&self) -> ImageId {
        ImageId(Digest::of(&self.raw))
    }
}

/// Old images specify no operating system or architecture. As in Docker, these default to the
/// host's.
fn default_platform(oci: &mut ImageConfiguration) {
    if oci.os().to_string().is_empty() {
        oci.set_os("linux".into());
    }
    if oci.architecture().to_string().is_empty() {
        oci.set_architecture(host_architecture().0.into());
    }
}

#[derive(Deserialize)]
struct DockerDocument {
    #[serde(default)]
    config: DockerConfig,
    rootfs: Option<IgnoredAny>,
    docker_version: Option<String>,
    comment: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct DockerConfig {
    healthcheck: Option<WireHealthcheck>,
    shell: Option<Vec<String>>,
    on_build: Vec<String>,
    stop_timeout: Option<i64>,
}

/// Durations are in nanoseconds, as in Go.
#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct WireHealthcheck {
    test: Vec<String>,
    interval: i64,
    timeout: i64,
    start_period: i64,
    start_interval: i64,
    retries: i64,
}

impl From<DockerDocument> for DockerFields {
    fn from(wire: DockerDocument) -> Self {
        Self {
            healthcheck: wire.config.healthcheck.map(Healthcheck::from),
            shell: wire.config.shell,
            on_build: wire.config.on_build,
            stop_timeout: wire.config.stop_timeout,
            docker_version: wire.docker_version.filter(|text| !text.is_empty()),
            comment: wire.comment.filter(|text| !text.is_empty()),
        }
    }
}

impl From<WireHealthcheck> for Healthcheck {
    fn from(wire: WireHealthcheck) -> Self {
        let duration = |nanos: i64| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0));
        Self {
            test: wire.test,
            interval: duration(wire.interval),
            timeout: duration(wire.timeout),
            start_period: duration(wire.start_period),
            start_interval: duration(wire.start_interval),
            retries: u32::try_from(wire.retries).unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_config_may_contain_null_values_and_docker_specific_fields() {
        let raw = br#"{"architecture":"amd64","os":"linux","docker_version":"28.2.2",
            "config":{"Cmd":["sh"],"Volumes":null,"ExposedPorts":null,"OnBuild":["RUN x"],"Labels":null,
            "Shell":["/bin/bash","-c"],"StopTimeout":7,
            "Healthcheck":{"Test":["CMD","true"],"Interval":3000000000,"Retries":4}},
            "rootfs":{"type":"layers","diff_ids":[]}}"#;
        let document = ImageDocument::parse(raw).unwrap();
        let docker = document.docker();
        let check = docker.healthcheck.as_ref().unwrap();
        assert_eq!(check.interval, Duration::from_secs(3));
        assert_eq!(check.retries, 4);
        assert_eq!(docker.stop_timeout, Some(7));
        assert_eq!(docker.on_build, ["RUN x"]);
        assert_eq!(
            document.config().as_ref().unwrap().cmd().as_ref().unwrap(),
            &["sh"]
        );
        assert_eq!(document.id().0, Digest::of(raw));
    }

    #[test]
    fn an_image_without_a_platform_defaults_to_the_host_platform() {
        for raw in [
            r#"{"rootfs":{"type":"layers","diff_ids":[]}}"#,
            r#"{"os":"","architecture":null,"rootfs":{"type":"layers","diff_ids":[]}}"#,
        ] {
            let document = ImageDocument::parse(raw.as_bytes()).unwrap();
            assert_eq!(document.platform().os, "linux");
            assert_eq!(document.platform().architecture, host_architecture().0);
            assert_eq!(document.id().0, Digest::of(raw.as_bytes()));
        }
    }

    #[test]
    fn windows_images_are_refused() {
        let raw =
            br#"{"architecture":"amd64","os":"windows","rootfs":{"type":"layers","diff_ids":[]}}"#;
        assert!(matches!(
            ImageDocument::parse(raw),
            Err(DocumentError::OperatingSystem(_))
        ));
    }

    #[test]
    fn image_config_keys_are_case_insensitive() {
        let raw = br#"{"Config":{"User":"root","user":"1000","ENV":["A=1"],"volumes":{"/v":null},
            "healthcheck":{"test":["NONE"]},"Custom":1},"RootFS":{"Diff_IDs":null}}"#;
        let document = ImageDocument::parse(raw).unwrap();
        let config = document.config().as_ref().unwrap();
        assert_eq!(config.user().as_deref(), Some("1000"));
        assert_eq!(config.env().as_ref().unwrap(), &["A=1"]);
        assert_eq!(config.volumes().as_ref().unwrap(), &["/v"]);
        assert!(document.docker().healthcheck.is_some() && document.diff_ids().is_empty());
        let expected = serde_json::json!({
            "config": {
                "User": "1000", "Env": ["A=1"], "Volumes": {"/v": null}, "Healthcheck": {"Test": ["NONE"]}, "Custom": 1,
            },
            "rootfs": {"diff_ids": null},
        });
        assert_eq!(document.to_value(), expected);
        let no_image = ImageDocument::parse(b"{}");
        assert!(matches!(no_image, Err(DocumentError::NoRootFs)));
    }
}
