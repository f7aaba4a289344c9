//! The containers and networks that a container joins.

use shoal_types::ContainerId;

use super::request::{NetworkChoice, NewContainer};
use crate::{
    blueprint::{NetworkMode, Share},
    container::{StepError, make::Joins},
    engine::{Engine, Inner},
    error::EngineError,
    network::scope::Scope,
    standalone::{Desired, Lookup},
};

impl Engine {
    /// Returns the joins and the hostname for a container in the network namespace of the running
    /// container `owner`.
    pub async fn network_of(&self, owner: ContainerId) -> Result<(Joins, String), StepError> {
        let process = self.inner.process_of(owner, "network").await?;
        let joins = Joins {
            network: Some((process, self.inner.etc_of(owner))),
            files: self.inner.shared_files(NetworkMode::Of(owner)),
            ..Joins::default()
        };
        Ok((joins, self.inner.hostname_of(owner)))
    }

    /// Looks up the containers whose namespaces are joined. As in Docker, `inspect` shows their IDs afterwards.
    pub(super) async fn resolve_joins(&self, new: &mut NewContainer) -> Result<(), EngineError> {
        let (host, shown) = (&mut new.host, &mut new.request["HostConfig"]);
        for (of, share, field) in [
            (&new.pid_of, &mut host.pid, "PidMode"),
            (&new.ipc_of, &mut host.ipc, "IpcMode"),
            (&new.uts_of, &mut host.uts, "UTSMode"),
        ] {
            if let Some(other) = of {
                let id = self.to_join(other).await?;
                *share = Share::Of(id);
                shown[field] = format!("container:{id}").into();
            }
        }
        if let Share::Of(other) = host.ipc {
            host.ipc_is_private = !self.entry(other.as_str()).is_ok_and(|entry| {
                let other = entry.desired();
                other.blueprint.host.ipc != Share::Own
                    || other.request["HostConfig"]["IpcMode"] == "shareable"
            });
        }
        if let NetworkChoice::Of(other) = &new.network {
            match self.to_join(other).await {
                Ok(id) => shown["NetworkMode"] = format!("container:{id}").into(),
                Err(EngineError::NotFound(_)) => host.network_owner.clone_from(other),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Finds a standalone container by any reference, or another running container by its full ID.
    pub(super) async fn to_join(&self, reference: &str) -> Result<ContainerId, EngineError> {
        match (self.entry(reference), reference.parse()) {
            (Err(_), Ok(id)) if self.inner.process_of(id, "a").await.is_ok() => Ok(id),
            (found, _) => Ok(found?.id),
        }
    }

    /// Looks up the networks and the network owner that did not exist when the container was created.
    pub(crate) fn resolve_missing(&self, desired: &mut Desired) {
        for membership in &mut desired.networks {
            if membership.lookup != Lookup::Done
                && let Some(network) = self.inner.networks.find(&membership.network)
            {
                membership.network.clone_from(&network.id);
                membership.name.clone_from(&network.name);
                membership.lookup = Lookup::Done;
                membership.scope = Some(Scope::Local);
            }
        }
        let blueprint = &mut desired.blueprint;
        if blueprint.host.network_owner.is_empty() {
            return;
        }
        blueprint.network = match self.entry(&blueprint.host.network_owner) {
            Ok(owner) => {
                blueprint.spec.hostname = self.inner.hostname_of(owner.id);
                NetworkMode::Of(owner.id)
            }
            Err(_) => NetworkMode::Unresolved,
        };
    }
}

impl Inner {
    pub(super) fn hostname_of(&self, id: ContainerId) -> String {
        let file = self.etc_of(id).hostname;
        let text = String::from_utf8_lossy(&file);
        text.lines().next().unwrap_or_default().to_owned()
    }
}
