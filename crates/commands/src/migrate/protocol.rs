//! The messages between the client and its helper on the Docker host, one JSON document per line.
//!
//! Docker's objects stay untyped, so that the plan can list fields that Shoal does not know. No
//! message implements `Debug`, because variables may hold passwords.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_api_types::wire::ServiceSpec;
use shoal_project::model::stack::NAMESPACE;

use super::{definition::Definition, exposure::Firewall, phase::State};
use crate::json::text;

pub(super) const MAX_SECRET_BYTES: u64 = 500 << 10;
pub(super) const PROJECT_LABEL: &str = "com.docker.compose.project";

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Describes the host, with the details of these projects, or of all.
    Survey(Vec<String>),
    /// The same for another node of the Swarm, which may not know the services.
    SurveyNode {
        stacks: Vec<String>,
        services: Vec<Value>,
    },
    ReadSecret(SecretSource),
    /// Fails if another node of the Swarm still runs these stacks, or writes to their data.
    CheckStopped(Vec<Entry>),
    /// Returns the names of the containers that Docker had to kill.
    Stop(Vec<Entry>),
    /// Records the files of these stopped projects in their mounts. Returns the journal's entries.
    Fingerprint(Vec<String>),
    Commit(Vec<String>),
    Finish(Vec<String>),
    /// Restarts these projects, and those that are not committed. Returns their names.
    Restart(Vec<String>),
    /// Waits until each of these Swarm services has a running task.
    AwaitTasks(Vec<String>),
}

pub(super) type Reply = Result<Value, String>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum SecretSource {
    File(String),
    /// Compose writes a secret from a variable into the container.
    Container {
        id: String,
        path: String,
    },
    Swarm {
        id: String,
        name: String,
        image: String,
        /// The node that reads it.
        node: String,
    },
}

/// A project in the journal on the Docker host.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) project: String,
    pub(super) cluster: String,
    pub(super) state: Option<State>,
    pub(super) containers: Vec<Container>,
    /// The original specs of Swarm's services, by ID.
    pub(super) services: BTreeMap<String, Value>,
    /// For each of those with data, the nodes of its tasks in the order of their slots.
    #[serde(default)]
    pub(super) task_nodes: BTreeMap<String, Vec<String>>,
    /// The host is a node of the cluster, so Swarm must release its ports.
    pub(super) shares_server: bool,
    /// The copied paths, which no container may write to at the commit.
    pub(super) paths: Vec<String>,
    /// The cluster's services, in the order of their start.
    pub(super) starts: Vec<Start>,
    /// Says how to deploy the project from now on.
    #[serde(default)]
    pub(super) advice: String,
    /// The IDs of the variables that the migration has stored.
    #[serde(default)]
    pub(super) variables: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) was_running: bool,
    pub(super) restart_policy: Value,
    /// The length of its longest chain of dependencies.
    pub(super) depth: usize,
    /// Its last start before the stop.
    pub(super) started_at: String,
    #[serde(default)]
    pub(super) created_at: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) spec: ServiceSpec,
    /// The services that must be healthy first.
    pub(super) after: Vec<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Survey {
    pub(super) info: Value,
    /// Each also has `Changes`, the differences from its image.
    pub(super) containers: Vec<Value>,
    /// By the ID of a container, or by the reference that a service uses. An image that Docker no
    /// longer has is described by `ExportOf`, the container with its files, and by `Tagged`, the
    /// image that now has its name.
    pub(super) images: BTreeMap<String, Value>,
    pub(super) networks: Vec<Value>,
    pub(super) volumes: Vec<Value>,
    pub(super) services: Vec<Value>,
    pub(super) tasks: Vec<Value>,
    pub(super) nodes: Vec<Value>,
    pub(super) secrets: Vec<Value>,
    pub(super) configs: Vec<Value>,
    pub(super) firewall: Firewall,
    /// The mounted paths that exist.
    pub(super) paths: BTreeMap<String, PathFacts>,
    /// The same paths without symbolic links.
    pub(super) real_paths: BTreeMap<String, String>,
    /// By container and path, the secrets and configs that Compose has written into containers.
    pub(super) injected: BTreeMap<String, BTreeMap<String, PathFacts>>,
    pub(super) journal: Vec<Entry>,
    /// By the name of the Compose project.
    pub(super) definitions: BTreeMap<String, Definition>,
    /// The other nodes of the Swarm, which the client surveys if it migrates a stack.
    pub(super) others: Vec<Self>,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct PathFacts {
    pub(super) is_file: bool,
    /// A socket, pipe or device.
    pub(super) is_special: bool,
    pub(super) bytes: u64,
    pub(super) mode: u32,
    pub(super) owner: (u32, u32),
}

impl Survey {
    /// Returns this host, and then the other surveyed nodes of its Swarm.
    pub(super) fn hosts(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.others)
    }

    /// Returns the host's ID in its Swarm, or an empty string.
    pub(super) fn node_id(&self) -> &str {
        text(&self.info, "/Swarm/NodeID")
    }

    pub(super) fn hostname(&self) -> &str {
        text(&self.info, "/Name")
    }

    /// Returns the running containers of the Swarm service with this ID.
    pub(super) fn tasks_of(&self, service: &str) -> Vec<&Value> {
        let running = self
            .containers
            .iter()
            .filter(|container| is_running(container));
        running
            .filter(|container| label(container, "com.docker.swarm.service.id") == service)
            .collect()
    }

    /// Returns the size of a volume or path, if the host has it.
    pub(super) fn size_of(&self, source: &str) -> Option<u64> {
        let path = self.volume(source).map_or(Some(source), directory_of)?;
        self.paths.get(path).map(|facts| facts.bytes)
    }

    pub(super) fn image_of(&self, container: &Value) -> &Value {
        self.images
            .get(text(container, "/Id"))
            .unwrap_or(&Value::Null)
    }

    pub(super) fn real_path<'a>(&'a self, path: &'a str) -> &'a str {
        self.real_paths.get(path).map_or(path, String::as_str)
    }

    pub(super) fn volume(&self, name: &str) -> Option<&Value> {
        self.volumes.iter().find(|volume| volume["Name"] == name)
    }

    pub(super) fn containers_of(&self, project: &str) -> Vec<&Value> {
        self.containers
            .iter()
            .filter(|container| project_of(container) == project)
            .collect()
    }

    pub(super) fn services_of(&self, stack: &str) -> Vec<&Value> {
        self.services
            .iter()
            .filter(|service| label(service, NAMESPACE) == stack)
            .collect()
    }
}

/// Returns the elements of an array. Docker writes an empty one as `null`.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Returns whether `value` differs from the zero value of its type in Go.
pub(super) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(value) => !value.is_empty(),
        Value::Array(values) => !values.is_empty(),
        Value::Object(values) => values.values().any(is_set),
    }
}

/// Returns a label of any kind of object, or an empty string.
pub(super) fn label<'a>(object: &'a Value, key: &str) -> &'a str {
    let owners = [object, &object["Config"], &object["Spec"]];
    owners
        .into_iter()
        .find_map(|owner| owner["Labels"][key].as_str())
        .unwrap_or_default()
}

/// Returns the stack or project of a container. The labels of Compose alone prove nothing, because
/// a container inherits some of them from an image that Compose has built.
pub(super) fn project_of(container: &Value) -> &str {
    if is_task(container) {
        label(container, NAMESPACE)
    } else if label(container, "com.docker.compose.oneoff") == "False" {
        label(container, PROJECT_LABEL)
    } else {
        ""
    }
}

pub(super) fn is_task(container: &Value) -> bool {
    !label(container, "com.docker.swarm.task.id").is_empty()
}

pub(super) fn is_running(container: &Value) -> bool {
    container["State"]["Running"] == true
}

pub(super) fn name_of(container: &Value) -> &str {
    text(container, "/Name").trim_start_matches('/')
}

/// Returns whether a Swarm task has a process, or is about to get one.
pub(super) fn is_active(task: &Value) -> bool {
    matches!(text(task, "/Status/State"), "starting" | "running")
}

/// Returns the directory with a volume's files, unless a driver provides them.
pub(super) fn directory_of(volume: &Value) -> Option<&str> {
    let mut options = text(volume, "/Options/o").split(',');
    if volume["Driver"] != "local" {
        None
    } else if options.any(|option| matches!(option, "bind" | "rbind")) {
        Some(text(volume, "/Options/device"))
    } else {
        text(volume, "/Options/type")
            .is_empty()
            .then(|| text(volume, "/Mountpoint"))
    }
}

/// Returns whether a path belongs to the operating system, so that each node provides its own.
pub(super) fn is_system(path: &str) -> bool {
    const TREES: &str = "/dev /proc /sys /run /var/run /lib/modules /usr/lib/modules /usr/bin \
        /usr/share/zoneinfo /var/lib/docker/containers /var/log/journal";
    const PATHS: &str = "/ /boot /etc /etc/group /etc/hostname /etc/hosts /etc/localtime \
        /etc/machine-id /etc/os-release /etc/passwd /etc/resolv.conf /etc/ssl/certs /etc/timezone \
        /tmp /usr /var /var/lib /var/lib/docker /var/lib/docker/volumes /var/log";
    TREES.split(' ').any(|tree| below(path, tree).is_some())
        || PATHS.split(' ').any(|other| below(path, other) == Some(""))
}

/// Returns `path` relative to `directory`, if it is that directory or inside it.
pub(super) fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(directory.trim_end_matches('/'))?;
    (!directory.is_empty() && (rest.is_empty() || rest.starts_with('/')))
        .then(|| rest.trim_matches('/'))
}
