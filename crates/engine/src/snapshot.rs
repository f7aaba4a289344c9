//! A container's configuration and state at one moment, with its image's defaults applied.

use std::{collections::BTreeMap, sync::Arc};

use oci_spec::image::Config;
use shoal_image::Image;
use shoal_types::{
    ContainerId,
    spec::{ContainerSpec, LogDriver},
};

use crate::{
    container::health::HealthStatus,
    events::Subject,
    image_config::{image_config, image_labels},
    standalone::{Desired, Observed, Status},
};

/// A standalone or managed container at one moment.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub desired: Arc<Desired>,
    pub observed: Arc<Observed>,
    /// `None` if the image has been removed.
    pub image: Option<Arc<Image>>,
    /// Whether the container is controlled by an [`Owner`](crate::Owner), as a swarm task's container is. It then has no stored
    /// record.
    pub is_managed: bool,
    pub hostname: String,
    pub log: LogDriver,
}

impl Snapshot {
    pub fn id(&self) -> ContainerId {
        self.desired.blueprint.id
    }

    /// Returns the name without a leading slash.
    pub fn name(&self) -> &str {
        &self.desired.blueprint.name
    }

    pub fn spec(&self) -> &ContainerSpec {
        &self.desired.blueprint.spec
    }

    pub fn image_config(&self) -> &Config {
        image_config(self.image.as_deref())
    }

    /// Returns the status as Docker reports it: a container whose starts have all failed is still `created`.
    pub fn status(&self) -> Status {
        let run = &self.observed.run;
        match self.observed.status {
            Status::Exited if run.start > 0 && run.has_never_started() => Status::Created,
            status => status,
        }
    }

    pub fn exit_code(&self) -> i32 {
        self.observed.run.end.as_ref().map_or(0, |end| end.code)
    }

    /// Returns `None` if there is no health check. As in Docker, a container that is no longer probed is unhealthy.
    pub fn health_status(&self) -> Option<HealthStatus> {
        let own = self.spec().health.as_ref().map(|check| &check.test);
        let image = self.image.as_ref();
        let of_image = image.and_then(|image| image.config.docker().healthcheck.as_ref());
        let own = own.filter(|test| !test.is_empty());
        let test = own.or_else(|| of_image.map(|check| &check.test))?;
        let is_enabled = test.first().is_some_and(|kind| kind != "NONE");
        is_enabled.then(|| match (self.status(), &self.observed.health) {
            (Status::Created | Status::Running, Some(health)) => health.status,
            (Status::Created | Status::Running, None) => HealthStatus::Starting,
            _ => HealthStatus::Unhealthy,
        })
    }

    pub fn entrypoint(&self) -> &[String] {
        let of_image = self.image_config().entrypoint().as_deref();
        match &self.spec().command[..] {
            [] => of_image.unwrap_or_default(),
            own => own,
        }
    }

    /// Returns the arguments that follow the entrypoint.
    pub fn args(&self) -> &[String] {
        let spec = self.spec();
        if spec.command.is_empty() && spec.args.is_empty() {
            self.image_config().cmd().as_deref().unwrap_or_default()
        } else {
            &spec.args
        }
    }

    /// Returns the program and its arguments.
    pub fn command(&self) -> Vec<String> {
        [self.entrypoint(), self.args()].concat()
    }

    /// Returns the container's variables, followed by those of the image that it does not override or unset.
    pub fn env(&self) -> Vec<String> {
        fn name(variable: &str) -> &str {
            variable.split_once('=').map_or(variable, |(name, _)| name)
        }
        let own = &self.spec().env;
        let of_image = self.image_config().env().iter().flatten();
        let inherited =
            of_image.filter(|variable| own.iter().all(|own| name(own) != name(variable)));
        let set = own.iter().filter(|variable| variable.contains('='));
        set.chain(inherited).cloned().collect()
    }

    pub fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = image_labels(self.image.as_deref());
        labels.extend(self.spec().labels.clone());
        labels
    }

    pub fn user(&self) -> String {
        or_default(&self.spec().user, self.image_config().user())
    }

    pub fn working_dir(&self) -> String {
        or_default(&self.spec().dir, self.image_config().working_dir())
    }

    pub fn stop_signal(&self) -> String {
        or_default(&self.spec().stop_signal, self.image_config().stop_signal())
    }

    /// Returns the description of the container for events that involve neither networks nor volumes.
    pub fn subject(&self) -> Subject {
        Subject {
            id: self.id(),
            name: self.name().to_owned(),
            image: self.spec().image.clone(),
            labels: self.labels(),
            networks: Vec::new(),
            volumes: Vec::new(),
        }
    }
}

fn or_default(own: &str, of_image: &Option<String>) -> String {
    match own {
        "" => of_image.clone().unwrap_or_default(),
        own => own.to_owned(),
    }
}
