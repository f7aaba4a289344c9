//! Recovers every kind of stored object into a real manager, whose controllers run.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    path::Path,
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use serde::{Deserialize as _, de::value};
use shoal_raft_store::{Change, DataKey, ObjectChange, RaftTuning, State, StoredObject};
use shoal_transport::identity::NodeKey;
use shoal_types::{
    Id, RaftId,
    format::FeatureLevel,
    git::{DeployKey, GitCredentials, GitError, GitSource, HostKey, Refs},
    object::{
        AlertFormat, AlertState, AnyNamed, BackupSettings, File, Grant, Kind, Named, NamedKind,
        Pause, PointCause, PointState, Recipe, TokenState, UpdatePolicy, kind,
    },
    spec::STACK_LABEL,
    unattended::{Job, Report},
};
use tokio::time::{sleep, timeout};

use super::{apply, import, lost_cluster, new_cluster, remaining_of};
use crate::{
    FollowIo, Founding, InitOptions, Manager, ManagerConfig, Tuning,
    projects::{follow, updates::Registries},
    propose,
    testing::{node, node_id},
};

/// What a recovery does with the objects of one kind.
#[derive(Clone, Copy)]
enum Fate {
    Imported,
    /// They describe the lost servers, or work that was in progress there.
    Dropped,
    /// The new cluster has its own.
    Succeeded,
    /// Only backups of earlier releases have them.
    Converted,
}

/// Returns the fate of a kind, and an object of it unless [`lost_cluster`] has one.
fn example(kind: Kind) -> (Fate, Option<AnyNamed>) {
    use Fate::{Converted, Dropped, Imported, Succeeded};

    let (fate, object) = match kind {
        Kind::Cluster | Kind::Node => return (Succeeded, None),
        Kind::Service
        | Kind::Task
        | Kind::Network
        | Kind::Secret
        | Kind::Volume
        | Kind::Project => {
            return (Imported, None);
        }
        Kind::Config => (Imported, named::<kind::Config>(File::new("text")).into()),
        Kind::Certificate => (Imported, plain::<kind::Certificate>()),
        Kind::Lease => (Imported, plain::<kind::Lease>()),
        Kind::Homes => (Imported, plain::<kind::Homes>()),
        Kind::BackupRecord => (Dropped, plain::<kind::BackupRecord>()),
        Kind::Token => {
            let body = TokenState {
                digest: [1; 32],
                grant: Grant::ADMIN,
                expires_at: None,
            };
            (Imported, named::<kind::Token>(body).into())
        }
        Kind::Alert => {
            // Without a URL, each delivery fails, and the leader stores that.
            let body = AlertState {
                url: Default::default(),
                format: AlertFormat::Heartbeat,
                stack: String::new(),
                interval: Duration::from_secs(1),
                notices: Vec::new(),
                failure: None,
            };
            (Imported, named::<kind::Alert>(body).into())
        }
        Kind::Deployment => {
            // The poller of `x-updates` stores an error about the missing token.
            let mut record = named::<kind::Deployment>(Default::default());
            record.extensions.recipe = Some(Box::new(Recipe {
                policy: UpdatePolicy::parse(&BTreeMap::new()).ok(),
                token: Some(Id::from_random([77; 17])),
                ..Recipe::default()
            }));
            (Imported, record.into())
        }
        Kind::BackupConfig => {
            let body = BackupSettings {
                target: Default::default(),
                key: Default::default(),
                keep: Default::default(),
                is_enabled: true,
            };
            (Imported, named::<kind::BackupConfig>(body).into())
        }
        Kind::LocalPoint => {
            let (point, project) = Default::default();
            let body = PointState {
                point,
                cause: PointCause::Deployment,
                project,
            };
            (Dropped, named::<kind::LocalPoint>(body).into())
        }
        // They become a project when the backup is read.
        Kind::Maintenance | Kind::StackRecord | Kind::ProjectRestore | Kind::Follow => {
            return (Converted, None);
        }
    };
    (fate, Some(object))
}

fn named<K: NamedKind>(body: K::Body) -> Named<K> {
    let mut object = Named::new(Id::from_random(rand::random()), "shop", body);
    object
        .labels
        .insert(STACK_LABEL.to_owned(), "shop".to_owned());
    object
}

fn plain<K: NamedKind<Body: Default>>() -> AnyNamed {
    named::<K>(Default::default()).into()
}

/// Lists the variants by their stored numbers, so that none can be left out.
fn kinds() -> impl Iterator<Item = Kind> {
    (0..u32::MAX)
        .map_while(|n| Kind::deserialize(value::U32Deserializer::<value::Error>::new(n)).ok())
}

fn with_every_kind() -> State {
    let mut lost = lost_cluster();
    let objects = kinds().filter_map(|kind| example(kind).1);
    apply(&mut lost, objects.map(Change::create_named).collect());
    lost
}

fn names(state: &State, kind: Kind) -> BTreeSet<String> {
    let describe = |object| {
        Some(match object {
            StoredObject::Cluster((_, own)) => (Kind::Cluster, own?.id.to_string()),
            StoredObject::Node((_, own)) => (Kind::Node, own?.id.to_string()),
            StoredObject::Service((_, own)) => (Kind::Service, own?.id.to_string()),
            StoredObject::Task((_, own)) => (Kind::Task, own?.id.to_string()),
            StoredObject::Network((_, own)) => (
                Kind::Network,
                own.filter(|own| !own.predefined || own.spec.ingress)?
                    .id
                    .to_string(),
            ),
            StoredObject::Secret((_, own)) => (Kind::Secret, own?.id.to_string()),
            StoredObject::Config((_, own)) => (Kind::Config, own?.id.to_string()),
            StoredObject::Named(own) => (own.kind(), own.name().to_owned()),
        })
    };
    let all = state.objects().filter_map(describe);
    all.filter(|own| own.0 == kind).map(|own| own.1).collect()
}

/// Registries and Git servers that never answer.
#[derive(Debug)]
struct Silent;

impl Registries for Silent {
    fn digest<'a>(
        &'a self,
        _: &'a str,
        _: Option<&'a str>,
    ) -> BoxFuture<'a, Result<String, String>> {
        Box::pin(pending())
    }

    fn manifests<'a>(
        &'a self,
        _: &'a str,
        _: Option<&'a str>,
        _: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<BTreeMap<String, String>, String>> {
        Box::pin(pending())
    }
}

impl FollowIo for Silent {
    fn registries(&self) -> &dyn Registries {
        self
    }

    fn generate_key(&self) -> BoxFuture<'_, Result<DeployKey, GitError>> {
        Box::pin(pending())
    }

    fn host_key<'a>(&'a self, _: &'a GitSource) -> BoxFuture<'a, Result<HostKey, GitError>> {
        Box::pin(pending())
    }

    fn refs<'a>(
        &'a self,
        _: &'a GitSource,
        _: &'a GitCredentials,
    ) -> BoxFuture<'a, Result<Refs, GitError>> {
        Box::pin(pending())
    }

    fn disconnect(&self) {}

    fn deploy<'a>(
        &'a self,
        _: Job,
        _: Grant,
        _: Option<&'a shoal_types::object::FollowedGit>,
    ) -> BoxFuture<'a, Result<Report, GitError>> {
        Box::pin(pending())
    }
}

async fn open(dir: &Path) -> Manager {
    let raft = RaftTuning {
        heartbeat: Duration::from_millis(30),
        election_min: Duration::from_millis(80),
        election_max: Duration::from_millis(160),
        segment_bytes: 1 << 20,
        ..RaftTuning::default()
    };
    let config = ManagerConfig {
        dir: dir.to_owned(),
        node: node_id(5),
        raft: RaftId(1),
        has_state: false,
        tuning: Tuning {
            raft,
            ..Tuning::default()
        },
        key: DataKey::from_bytes([7; 32]),
        cluster: None,
        alone: false,
        follow: Some(Arc::new(Silent)),
    };
    let manager = Manager::open(config).await.unwrap();

    let founding = Founding::new(node_id(5), &NodeKey::generate().signing_request()).unwrap();
    let mut description = node(5).description;
    description.extensions.feature_level = FeatureLevel::CURRENT;
    manager
        .init(InitOptions::new(&founding, description))
        .await
        .unwrap();
    manager
}

/// Imports one object at a time, and gives the controllers time to act on each.
async fn recover(restarts: bool) {
    let (lost, dir) = (with_every_kind(), tempfile::tempdir().unwrap());
    let mut manager = open(dir.path()).await;
    // The leader raises a new cluster's feature level at once. That must not count as a change during the import.
    let mut states = manager.control().store.watch();
    let raised = states.wait_for(|state| state.raise_to_floor().is_none());
    drop(raised.await.unwrap());
    let remaining =
        |manager: &Manager| remaining_of(&lost, &manager.control().store.state(), false);

    while let Some(change) = remaining(&manager).into_iter().next() {
        let command = propose::command(vec![change]);
        let applied = manager.control().store.propose(command).await.unwrap();
        if restarts {
            manager.shutdown().await;
            drop(manager);
            manager = open(dir.path()).await;
        }

        sleep(Duration::from_millis(100)).await;
        let mut commits = manager.control().store.changes();
        // After a restart, the feed may begin at a later version.
        commits.rewind();
        while let Some(commit) = commits.try_recv().unwrap() {
            for change in commit
                .changes
                .iter()
                .filter(|_| commit.version > applied.version)
            {
                assert!(matches!(change, ObjectChange::Node { .. }), "{change:?}");
            }
        }
    }

    let store = manager.control().store;
    for kind in kinds() {
        let (old, new) = (names(&lost, kind), names(&store.state(), kind));
        let is_right = match example(kind).0 {
            Fate::Imported => new == old,
            Fate::Converted => continue,
            Fate::Dropped => new.is_empty(),
            Fate::Succeeded => new.len() == 1 && new.is_disjoint(&old),
        };
        assert!(is_right && !old.is_empty(), "{kind}: {old:?}, {new:?}");
    }

    let finish = import::finish(&store.state()).unwrap();
    store.propose(propose::command(vec![finish])).await.unwrap();
    let have_resumed = |state: &Arc<State>| {
        follow::of(state, "shop").is_some_and(|own| own.images.error.is_some())
            && state
                .list::<kind::Alert>()
                .any(|own| own.body.failure.is_some())
            && state.tasks().count() > lost.tasks().count()
    };
    let mut states = store.watch();
    let resumed = timeout(Duration::from_mins(1), states.wait_for(have_resumed));
    assert!(matches!(resumed.await, Ok(Ok(_))));
    manager.shutdown().await;
}

#[tokio::test]
async fn every_kind_recovers_although_the_import_is_slow() {
    recover(false).await;
}

#[tokio::test]
async fn every_kind_recovers_although_the_leader_restarts_after_each_step() {
    recover(true).await;
}

#[test]
fn an_import_finishes_although_its_names_were_taken_during_an_interruption() {
    let lost = with_every_kind();
    let all = remaining_of(&lost, &new_cluster(), false);

    for done in 1..all.len() {
        let mut state = new_cluster();
        apply(&mut state, all[..done].to_vec());
        for kind in kinds() {
            if let Some(object) = example(kind).1.filter(|_| names(&state, kind).is_empty()) {
                apply(&mut state, vec![Change::create_named(object)]);
            }
        }

        let rest = remaining_of(&lost, &state, false);
        apply(&mut state, rest);
        assert_eq!(remaining_of(&lost, &state, false), []);
        assert!(names(&lost, Kind::Config).is_subset(&names(&state, Kind::Config)));
        let following = follow::of(&state, "shop").unwrap();
        assert_eq!(follow::pause_of(&state, following), Some(Pause::Recovery));
    }
}
