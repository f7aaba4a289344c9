//! The files of a cluster backup. A recovery reads only the manifest and `state/`. The other files
//! repeat parts of the state for use without Shoal.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shoal_raft_store::{State, StoredObject};
use shoal_transport::codec;
use shoal_types::{
    TaskState, Version,
    format::FeatureLevel,
    object::{NamedKind, Service, Task, TaskSlot, Trust, UnlockKey, kind, project::ProjectState},
    project_files,
    spec::{MountKind, RestartCondition},
};

use crate::{
    error_chain,
    projects::{deployments, migrate},
    volumes::volumes_without_home,
};

const MANIFEST: &str = "backup.json";
const STATE: &str = "state/";
/// Keeps a file of the largest objects below the codec's limit.
const OBJECTS_PER_FILE: usize = 8;

/// The contents of files, by path.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

#[derive(Debug, Serialize, Deserialize)]
struct Manifest {
    release: String,
    feature_level: FeatureLevel,
    objects: usize,
    /// The volumes that tasks have written to, but that have no home and therefore no backup.
    volumes_without_home: BTreeSet<String>,
    /// Only people read this.
    inventory: Value,
}

/// The lost cluster, as its backup describes it.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) release: String,
    pub(super) state: State,
    pub(super) volumes_without_home: BTreeSet<String>,
}

/// Returns a number that changes when a new backup would recover something else.
pub(crate) fn fingerprint(state: &State) -> u64 {
    fn ids<K: NamedKind>(state: &State, hasher: &mut DefaultHasher) {
        state.list::<K>().for_each(|object| object.id.hash(hasher));
    }

    let state = &crate::projects::forks::without_forks(state);
    let hasher = &mut DefaultHasher::new();
    state
        .cluster()
        .map(|cluster| cluster.meta.version.0)
        .hash(hasher);
    for node in state.nodes() {
        (node.id, &node.spec.labels).hash(hasher);
    }
    for network in state.networks() {
        network.id.hash(hasher);
    }
    for service in state.services().filter(|s| !s.spec.is_one_off()) {
        let auth = &service.spec.task.container.registry_auth;
        let finished = finished_tasks(state, service).len();
        (service.id, service.spec_version.0, auth, finished).hash(hasher);
        service.extensions.held.hash(hasher);
    }
    for volume in state.volumes() {
        (volume.id, volume.body.home, volume.body.must_exist()).hash(hasher);
    }
    for certificate in state.list::<kind::Certificate>() {
        let issued = certificate.body.issued.as_ref();
        issued.map(|issued| issued.not_after.0).hash(hasher);
    }
    volumes_without_home(state).hash(hasher);
    ids::<kind::Secret>(state, hasher);
    // Unsetting a variable, or changing its settings, keeps its secret.
    for secret in state.list::<kind::Secret>() {
        if secret.extensions.variable.is_some() {
            secret.meta.version.0.hash(hasher);
        }
    }
    ids::<kind::Config>(state, hasher);
    ids::<kind::Token>(state, hasher);
    ids::<kind::Alert>(state, hasher);
    ids::<kind::Deployment>(state, hasher);
    for project in state.projects() {
        let ProjectState {
            hold,
            maintenance,
            data,
            source,
            ..
        } = &project.body;
        let source = source.as_ref().map(|own| (&own.git, &own.logins));
        if hold.is_some() || maintenance.is_some() || source.is_some() || !data.is_empty() {
            serde_json::to_vec(&(&project.name, hold, maintenance, data, source))
                .ok()
                .hash(hasher);
        }
    }
    hasher.finish()
}

/// Returns the tasks that keep a one-time command, such as a migration, from running again.
pub(crate) fn finished_tasks<'a>(state: &'a State, service: &Service) -> Vec<&'a Task> {
    let (spec, condition) = (&service.spec, service.spec.task.restart.condition);
    let is_job = spec.mode.is_job();
    if spec.extensions.schedule.is_some() || (!is_job && condition == RestartCondition::Any) {
        return Vec::new();
    }

    let mut newest: BTreeMap<&TaskSlot, &Task> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        let task: &Task = task;
        let known = newest.entry(&task.slot).or_insert(task);
        if known.meta.created_at <= task.meta.created_at {
            *known = task;
        }
    }

    let is_finished = |task: &&Task| {
        let is_current =
            task.spec_version == service.spec_version || (!is_job && task.spec == spec.task);
        let has_ended = task.status.state == TaskState::Complete
            || (is_job
                && task.status.state == TaskState::Failed
                && condition == RestartCondition::None);
        is_current && has_ended && matches!(task.slot, TaskSlot::Slot(_))
    };
    newest.into_values().filter(is_finished).collect()
}

/// Returns the references of the images that no registry has, each with whether a current spec
/// needs it. The others serve only rollbacks.
pub(super) fn images(state: &State) -> BTreeMap<String, bool> {
    let of_records = deployments::images(state).filter(|name| project_files::id_of(name).is_some());
    let mut images: BTreeMap<String, bool> =
        of_records.map(|name| (name.to_owned(), false)).collect();

    for service in state.services() {
        let previous = service.previous.iter().map(|old| (&old.spec.task, false));
        for (spec, is_current) in previous.chain([(&service.spec.task, true)]) {
            let main = spec.cluster_image().map(|_| spec.container.image.clone());
            for reference in spec.file_images().map(project_files::reference).chain(main) {
                *images.entry(reference).or_default() |= is_current;
            }
        }
    }
    images
}

/// Returns the host paths that the service mounts.
pub(super) fn host_paths(service: &Service) -> impl Iterator<Item = String> {
    let mounts = service.spec.task.container.mounts.iter();
    mounts.filter_map(|mount| match &mount.kind {
        MountKind::Bind(bind) => Some(bind.source.display().to_string()),
        _other => None,
    })
}

fn inventory(state: &State) -> Value {
    let nodes = state.nodes().map(|node| {
        let volumes: Vec<&String> = node.description.extensions.volumes.keys().collect();
        json!({
            "hostname": node.description.hostname,
            "address": node.status.addr,
            "role": node.spec.role.as_str(),
            "labels": node.spec.labels,
            "volumes": volumes,
        })
    });
    let binds = state.services().flat_map(|service| {
        host_paths(service).map(move |path| json!({"service": service.spec.name, "path": path}))
    });

    let (nodes, binds): (Vec<Value>, Vec<Value>) = (nodes.collect(), binds.collect());
    let images: Vec<String> = images(state).into_keys().collect();
    json!({"nodes": nodes, "bind_mounts": binds, "images": images})
}

pub(super) fn encode(state: &State) -> Result<Files, String> {
    let finished = state
        .services()
        .filter(|service| !service.spec.is_one_off())
        .flat_map(|service| finished_tasks(state, service));
    let finished: BTreeSet<_> = finished.map(|task| task.id).collect();
    let is_kept = |object: &StoredObject| match object {
        StoredObject::Task((_, Some(task))) => finished.contains(&task.id),
        // Its client is gone after a recovery.
        StoredObject::Service((_, Some(service))) => !service.spec.is_one_off(),
        _other => true,
    };
    let objects: Vec<StoredObject> = state
        .objects()
        .filter(is_kept)
        .map(without_node_keys)
        .collect();

    let mut files = Files::new();
    for (number, chunk) in objects.chunks(OBJECTS_PER_FILE).enumerate() {
        let bytes = codec::encode(&chunk).map_err(|error| error_chain(&error))?;
        files.insert(format!("{STATE}{number:08}"), bytes);
    }
    for secret in state
        .list::<kind::Secret>()
        .filter(|own| !own.extensions.replaced)
    {
        files.insert(format!("secrets/{}", secret.name), secret.body.data.clone());
    }
    for config in state
        .list::<kind::Config>()
        .filter(|own| !own.extensions.replaced)
    {
        files.insert(format!("configs/{}", config.name), config.body.data.clone());
    }
    for service in state.services() {
        files.insert(
            format!("services/{}.json", service.spec.name),
            to_json(&service.spec)?,
        );
    }

    let manifest = Manifest {
        release: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: state.feature_level().max(FeatureLevel::FLOOR),
        objects: objects.len(),
        volumes_without_home: volumes_without_home(state),
        inventory: inventory(state),
    };
    files.insert(MANIFEST.to_owned(), to_json(&manifest)?);
    Ok(files)
}

/// Removes the keys that join or unlock the running cluster. A recovery creates new ones.
fn without_node_keys(mut object: StoredObject) -> StoredObject {
    if let StoredObject::Cluster((_, Some(cluster))) = &mut object {
        let cluster = Arc::make_mut(cluster);
        cluster.extensions.files_salt = Some(cluster.files_salt());
        cluster.trust = Trust {
            certificate_life: cluster.trust.certificate_life,
            ..Trust::default()
        };
        cluster.extensions.root_rotation = None;
        // A recovery warns if the cluster was locked.
        cluster.unlock_key = cluster.unlock_key.and(Some(UnlockKey([0; 32])));
    }
    object
}

pub(super) fn to_json(value: &impl Serialize) -> Result<Vec<u8>, String> {
    serde_json::to_vec_pretty(value).map_err(|error| error.to_string())
}

pub(super) fn decode(files: &Files) -> Result<Content, String> {
    let manifest = files
        .get(MANIFEST)
        .map(|bytes| serde_json::from_slice::<Manifest>(bytes));
    let Some(Ok(manifest)) = manifest else {
        return Err(format!("it has no valid {MANIFEST}"));
    };
    if manifest.feature_level > FeatureLevel::CURRENT {
        let release = manifest.release;
        return Err(format!(
            "it needs Shoal {release} or later: upgrade the client, and run the command again"
        ));
    }

    let mut objects: Vec<StoredObject> = Vec::new();
    for (path, bytes) in files.iter().filter(|(path, _)| path.starts_with(STATE)) {
        let chunk = codec::decode::<Vec<StoredObject>>(bytes);
        objects.extend(chunk.map_err(|error| format!("{path} is invalid: {error}"))?);
    }
    if objects.len() != manifest.objects {
        return Err(format!(
            "it has {} of {} objects",
            objects.len(),
            manifest.objects
        ));
    }

    Ok(Content {
        release: manifest.release,
        state: migrate::backup(State::restore(Version(0), objects))?,
        volumes_without_home: manifest.volumes_without_home,
    })
}
