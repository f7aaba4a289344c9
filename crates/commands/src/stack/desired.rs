//! The desired objects of a stack, computed from its Compose files without contacting the daemon.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    convert::kept_spec,
    wire::{self, NetworkCreate, SecretSpec, ServiceSpec},
};
use shoal_types::spec::Constraint;

use super::{
    compose::{FileObject, Ignored, Loaded, Service},
    convert::{ServiceErrors, Stack},
};
use crate::{
    error::{CliError, Result},
    error_hints,
    opts::{BadValue, FileReference, reference},
};

#[derive(Debug, Default)]
pub(super) struct Desired {
    pub(super) networks: Vec<NetworkCreate>,
    /// The names of the networks that must already exist.
    pub(super) external: Vec<String>,
    pub(super) secrets: Vec<SecretSpec>,
    pub(super) configs: Vec<SecretSpec>,
    pub(super) services: Vec<DesiredService>,
}

/// A service whose secrets and configs have not been resolved to IDs yet.
#[derive(Debug)]
pub(super) struct DesiredService {
    pub(super) spec: ServiceSpec,
    pub(super) secrets: Vec<FileReference>,
    pub(super) configs: Vec<FileReference>,
}

impl DesiredService {
    /// Returns the spec with its secrets and configs. They are sorted, so that reordering them does not replace tasks.
    pub(super) fn with_files(
        &self,
        secrets: Vec<wire::FileReference>,
        configs: Vec<wire::FileReference>,
    ) -> ServiceSpec {
        let mut spec = self.spec.clone();
        let container = spec.container_mut();
        [container.secrets, container.configs] = [secrets, configs].map(|mut files| {
            files.sort_by(|a, b| (a.source(), a.target()).cmp(&(b.source(), b.target())));
            files
        });
        spec
    }

    /// Returns the spec with its secrets and configs referenced by name only.
    pub(super) fn unresolved(&self) -> ServiceSpec {
        let by_name = |kind, files: &[FileReference]| {
            files.iter().map(|file| file.to_wire(kind, "")).collect()
        };
        self.with_files(
            by_name(DataKind::Secret, &self.secrets),
            by_name(DataKind::Config, &self.configs),
        )
    }
}

impl Desired {
    /// Fails with all errors of all objects.
    pub(super) fn of(loaded: &mut Loaded, stack: &Stack<'_>) -> Result<Self> {
        let mut desired = Self::default();
        (desired.networks, desired.external) = stack.networks(&loaded.project);
        desired.secrets = objects(loaded, stack, DataKind::Secret);
        desired.configs = objects(loaded, stack, DataKind::Config);
        let project = loaded.project.clone();
        for (name, service) in &project.services.0 {
            let mut errors = ServiceErrors::default();
            errors.take("image", check_image(service));
            for text in &service.deploy.placement.constraints {
                let checked = Constraint::check(text).map_err(|error| error.to_string().into());
                errors.take("deploy.placement.constraints", checked);
            }
            let secrets = stack.file_references("secret", &service.secrets.0, &project.secrets);
            let configs = stack.file_references("config", &service.configs.0, &project.configs);
            let (secrets, configs) = (
                errors.take("secrets", secrets),
                errors.take("configs", configs),
            );
            match stack.service(name, service, &project) {
                Ok(spec) => {
                    // The cluster would refuse it too, but only after it has created the earlier services.
                    if errors.0.is_empty()
                        && let Err(error) = kept_spec(&spec)
                    {
                        let message = format!("{error}{}", error_hints::for_code(error.code()));
                        errors
                            .0
                            .push((key_of(error.field()).to_owned(), message.into()));
                    }
                    desired.services.push(DesiredService {
                        spec,
                        secrets,
                        configs,
                    });
                }
                Err(more) => errors.0.extend(more.0),
            }
            for (field, why) in errors.0 {
                loaded
                    .report
                    .problem(&field_path("services", name, &field), why);
            }
        }
        loaded.report.check()?;
        Ok(desired)
    }

    pub(super) fn has_service(&self, name: &str) -> bool {
        self.services
            .iter()
            .any(|service| service.spec.name == name)
    }

    /// The secrets or configs that the stack creates.
    pub(super) fn data(&self, kind: DataKind) -> &[SecretSpec] {
        match kind {
            DataKind::Secret => &self.secrets,
            DataKind::Config => &self.configs,
        }
    }

    /// The names of the secrets or configs that services use but the stack does not create.
    pub(super) fn external_data(&self, kind: DataKind) -> BTreeSet<&str> {
        let used = self.services.iter().flat_map(|service| match kind {
            DataKind::Secret => &service.secrets,
            DataKind::Config => &service.configs,
        });
        used.map(|file| file.source.as_str())
            .filter(|name| !self.data(kind).iter().any(|spec| spec.name == *name))
            .collect()
    }
}

/// Returns the path of an object's field in the Compose file. `field` is separated by dots, and may be empty.
pub(super) fn field_path<'a>(section: &'a str, name: &'a str, field: &'a str) -> Vec<&'a str> {
    let parts = field.split('.').filter(|part| !part.is_empty());
    [section, name].into_iter().chain(parts).collect()
}

/// Maps the API field that an error names to the key of a service in the Compose file.
pub(super) fn key_of(field: &str) -> &'static str {
    const KEYS: [(&str, &str); 15] = [
        ("Labels", "deploy.labels"),
        ("TaskTemplate.ContainerSpec.CapabilityAdd", "cap_add"),
        ("TaskTemplate.ContainerSpec.CapabilityDrop", "cap_drop"),
        ("TaskTemplate.ContainerSpec.Dir", "working_dir"),
        ("TaskTemplate.ContainerSpec.StopSignal", "stop_signal"),
        ("TaskTemplate.RestartPolicy", "deploy.restart_policy"),
        ("TaskTemplate.Placement", "deploy.placement"),
        ("TaskTemplate.Resources", "deploy.resources"),
        ("TaskTemplate.LogDriver", "logging"),
        ("TaskTemplate.ContainerSpec.Healthcheck", "healthcheck"),
        ("TaskTemplate.ContainerSpec.Mounts", "volumes"),
        ("UpdateConfig", "deploy.update_config"),
        ("RollbackConfig", "deploy.rollback_config"),
        ("EndpointSpec.Ports", "ports"),
        ("EndpointSpec.Mode", "deploy.endpoint_mode"),
    ];
    let found = KEYS.iter().find(|(start, _)| field.starts_with(start));
    found.map_or("", |(_, key)| key)
}

fn check_image(service: &Service) -> Result<(), BadValue> {
    match service.image.as_str() {
        "" if service.build != Ignored::default() => Err(BadValue::new(
            "no image specified: stacks do not build images. Build it with shoal build, then set image",
        )),
        "" => Err(BadValue::new("no image specified")),
        image => reference::parse_or(image, "invalid reference format").map(drop),
    }
}

/// Builds the secrets or configs that the stack creates.
fn objects(loaded: &mut Loaded, stack: &Stack<'_>, kind: DataKind) -> Vec<SecretSpec> {
    let objects = match kind {
        DataKind::Secret => loaded.project.secrets.clone(),
        DataKind::Config => loaded.project.configs.clone(),
    };
    let mut converted = Vec::new();
    for (name, object) in objects
        .iter()
        .filter(|(_, object)| !object.external.external)
    {
        let content = || loaded.content(object);
        let spec = check_source(object).and_then(|()| stack.file_object(name, object, content));
        match spec {
            Ok(spec) => converted.push(spec),
            Err(why) => loaded.report.problem(&[kind.plural(), name], why),
        }
    }
    converted
}

/// A secret or config needs exactly one source of content.
fn check_source(object: &FileObject) -> Result {
    let sources = [
        ("file", !object.file.is_empty()),
        ("content", object.content.is_some()),
        ("environment", !object.environment.is_empty()),
        ("driver", !object.driver.is_empty()),
    ];
    let given = sources.iter().filter(|(_, given)| *given);
    let given: Vec<&str> = given.map(|(key, _)| *key).collect();
    match given.as_slice() {
        [_] => Ok(()),
        [] => Err(CliError::message(
            "has no content: set file, or set external: true",
        )),
        several => Err(CliError::message(format!(
            "has {}; only one is allowed",
            several.join(" and ")
        ))),
    }
}
