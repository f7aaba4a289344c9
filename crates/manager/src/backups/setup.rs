//! Requests that turn backups on and off.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, join_all};
use shoal_raft_store::{Change, State};
use shoal_types::{
    Id, NodeId,
    object::{BackupConfig, BackupSettings, BackupState, CLUSTER_BACKUP, Cluster, Kind, kind},
    wire::backup::{Action, Failure, FailureKind, Location, Outcome},
};

use super::{
    node, records, repository,
    requests::{Backups, check_writable},
};
use crate::ControlError;

/// The number of nodes that test the target at the same time.
const PROBES: usize = 16;

impl Backups {
    /// Tests the credentials and the key without storing them. Returns an SFTP server's host keys,
    /// and whether this cluster's backups would follow those of a cluster that it does not replace.
    pub fn prepare(
        &self,
        mut settings: BackupSettings,
    ) -> BoxFuture<'_, Result<(Vec<String>, bool), ControlError>> {
        Box::pin(async move {
            let (state, leader) = self.lead().await?;
            check_replacement(&state, &settings)?;

            // Keys that are already pinned are never replaced by those that the server presents.
            if settings.target.host_keys.is_empty() && !is_marked(&state, &settings) {
                let target = settings.target.clone();
                let prepared = self.test(leader, Action::Prepare { target }).await?;
                settings.target.host_keys = prepared.host_keys;
            }

            let repository = repository::named(&settings, CLUSTER_BACKUP);
            let listed = node::list(&self.0.hub, leader, repository).await;
            self.withdraw(leader, &settings).await;
            let backups = match listed {
                Err(failure) if failure.kind == FailureKind::Missing => Vec::new(),
                listed => listed.map_err(|failure| unusable(&state, leader, &failure))?,
            };

            let own = state.cluster().map(|cluster| cluster.id);
            let is_foreign = backups.last().is_some_and(|last| Some(last.cluster) != own);
            Ok((
                settings.target.host_keys,
                is_foreign && state.recovery().is_none(),
            ))
        })
    }

    /// Tests the target from every node, and turns backups on. Returns the nodes that are down.
    pub fn enable(
        &self,
        settings: BackupSettings,
    ) -> BoxFuture<'_, Result<Vec<String>, ControlError>> {
        Box::pin(async move {
            let (state, leader) = self.lead().await?;
            check_replacement(&state, &settings)?;

            if needs_marker(&state, &settings) {
                let target = settings.target.clone();
                self.test(leader, Action::Prepare { target }).await?;
            }
            let tested = self.test_nodes(&state, leader, &settings).await;
            if tested.is_err() {
                self.withdraw(leader, &settings).await;
            }
            let untested = tested?;

            let changes = |state: &State| {
                check_replacement(state, &settings).map(|()| configure(state, &settings))
            };
            records::commit(&self.0.store, &changes).await?;
            Ok(untested)
        })
    }

    /// Creates the first repositories, and uses one from every node. Returns those that are down.
    async fn test_nodes(
        &self,
        state: &State,
        leader: NodeId,
        settings: &BackupSettings,
    ) -> Result<Vec<String>, ControlError> {
        // The first run adds the recovery key as a second password.
        let probe = repository::probe(settings);
        let creations = [repository::named(settings, CLUSTER_BACKUP), probe.clone()];
        for repository in creations {
            let second_password = None;
            self.test(
                leader,
                Action::Init {
                    repository,
                    second_password,
                },
            )
            .await?;
        }

        let (mut nodes, mut untested) = (Vec::new(), Vec::new());
        for node in state.nodes() {
            if node::is_down(state, node.id) {
                untested.push(node.description.hostname.clone());
            } else {
                nodes.push(node.id);
            }
        }
        for batch in nodes.chunks(PROBES.min(settings.target.max_jobs())) {
            let mut tests = Vec::new();
            for node in batch {
                let repository = probe.clone();
                tests.push(self.test(*node, Action::Probe { repository }));
            }
            for result in join_all(tests).await {
                result?;
            }
        }
        Ok(untested)
    }

    /// Returns the target, if it is a directory that the newest node besides `retiring` cannot use.
    pub fn unshared_directory(&self, retiring: NodeId) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            let state = self.0.local_state();
            let settings = &state.backup_config()?.body;
            let Ok(Location::Directory(path)) = settings.target.location() else {
                return None;
            };

            let other = state
                .nodes()
                .filter(|own| own.id != retiring && !node::is_down(&state, own.id))
                .max_by_key(|own| own.meta.created_at)?
                .id;
            let repository = repository::probe(settings);
            self.test(other, Action::Probe { repository })
                .await
                .err()
                .map(|_| path.to_owned())
        })
    }

    /// A marker on an empty mount point would later hide that the share is not mounted.
    async fn withdraw(&self, leader: NodeId, settings: &BackupSettings) {
        let target = settings.target.clone();
        if needs_marker(&self.0.store.state(), settings)
            && let Err(error) = self.test(leader, Action::Withdraw { target }).await
        {
            tracing::warn!(%error, "failed to remove the marker of an unused backup target");
        }
    }

    /// Stops taking backups. The settings remain, so that existing backups can be restored.
    pub fn disable(&self) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(async move {
            self.lead().await?;
            let changes = |state: &State| -> Result<Vec<Change>, ControlError> {
                let Some(config) = state.backup_config() else {
                    let stored = state.cluster().ok_or(ControlError::NoCluster)?;
                    let mut cluster = Box::new(Cluster::clone(stored));
                    cluster.extensions.declines_backups = true;
                    let version = stored.meta.version;
                    return Ok(vec![Change::UpdateCluster { version, cluster }]);
                };
                let settings = BackupSettings {
                    is_enabled: false,
                    ..config.body.clone()
                };
                Ok(configure(state, &settings))
            };
            records::commit(&self.0.store, &changes).await
        })
    }

    /// Includes `names` in the backups or excludes them. `None` restores the default.
    pub fn set_rules(
        &self,
        names: Vec<String>,
        is_included: Option<bool>,
    ) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(async move {
            self.lead().await?;
            let changes = |state: &State| {
                crate::coverage::request::set_rules(state, &names, is_included)
                    .map(|change| vec![change])
            };
            records::commit(&self.0.store, &changes).await
        })
    }

    /// Returns the current size of each volume, if its home answers.
    pub fn sizes(&self) -> BoxFuture<'_, BTreeMap<String, u64>> {
        let mut homes: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        for volume in self.0.local_state().volumes() {
            if let Some(home) = volume.body.home {
                homes.entry(home).or_default().push(volume.name.clone());
            }
        }

        let answers = join_all(
            homes
                .into_iter()
                .map(|(home, names)| self.0.measure_volumes(home, names)),
        );
        Box::pin(async move {
            let sizes = answers.await.into_iter().flatten();
            sizes
                .map(|(name, usage)| (name, usage.used_bytes))
                .collect()
        })
    }

    async fn test(&self, node: NodeId, action: Action) -> Result<Outcome, ControlError> {
        let result = node::perform(&self.0.hub, node, action).await;
        result.map_err(|failure| unusable(&self.0.store.state(), node, &failure))
    }
}

fn unusable(state: &State, node: NodeId, failure: &Failure) -> ControlError {
    ControlError::precondition(match failure.kind {
        FailureKind::WrongKey => "the target has backups with another key: use their recovery \
                                  file, or choose another bucket or path"
            .to_owned(),
        _ => format!(
            "failed to use the target on {}",
            node::describe(state, node, failure)
        ),
    })
}

fn has_same_backups(old: &BackupSettings, new: &BackupSettings) -> bool {
    old.key == new.key && old.target.address == new.target.address
}

/// Returns whether backups already go to this directory. A missing marker is then a missing mount.
fn is_marked(state: &State, new: &BackupSettings) -> bool {
    let old = state.backup_config().map(|config| &config.body);
    !new.target.marker.is_empty()
        && old.is_some_and(|old| old.is_enabled && old.target.marker == new.target.marker)
}

fn needs_marker(state: &State, new: &BackupSettings) -> bool {
    matches!(new.target.location(), Ok(Location::Directory(_))) && !is_marked(state, new)
}

fn check_replacement(state: &State, new: &BackupSettings) -> Result<(), ControlError> {
    check_writable(state)?;
    match state.backup_config().map(|config| &config.body) {
        Some(old) if old.is_enabled && !has_same_backups(old, new) => {
            Err(ControlError::precondition(format!(
                "backups already go to {}. To change the credentials, use the existing recovery \
                 file. To change the target, first run \"shoal backup off\"",
                old.target
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the changes that store `settings`, and that end all runs with the earlier ones.
pub(super) fn configure(state: &State, settings: &BackupSettings) -> Vec<Change> {
    let records = state.list::<kind::BackupRecord>();
    let old = state.backup_config();

    let Some(old) = old.filter(|old| has_same_backups(&old.body, settings)) else {
        let removals = records.map(|r| Change::remove_named(Kind::BackupRecord, r.id.erase()));
        let removal = old.map(|old| Change::remove_named(Kind::BackupConfig, old.id.erase()));
        let new = BackupConfig::new(Id::from_random(rand::random()), "default", settings.clone());
        return removals
            .chain(removal)
            .chain([Change::create_named(new)])
            .collect();
    };

    // Only this request lets the leader create a repository again after it has disappeared.
    let reset = |record: &mut BackupState| {
        record.is_created = false;
        record.is_requested = false;
        record.run = None;
        if let Some(failure) = &mut record.failure {
            failure.attempts = 1;
        }
    };
    let mut new = BackupConfig::clone(old);
    new.body = settings.clone();
    let resets = records.filter_map(|record| records::edited(state, &record.name, reset));
    resets
        .chain([Change::update_named(old.meta.version, new.into())])
        .collect()
}
