//! The CA of `--api-addr`. It is separate from the nodes' root, so that a root rotation invalidates no access token.

use futures_util::future::BoxFuture;
use shoal_raft_store::{Change, State};
use shoal_transport::clock;
use shoal_types::object::Cluster;

use super::{
    error::{ControlError, Unavailable},
    handle::Control,
};

const ATTEMPTS: usize = 3;

impl Control {
    /// Sets the port on which every manager accepts tokens. 0 closes it.
    pub fn set_api_port(&self, port: u16) -> BoxFuture<'_, Result<(), ControlError>> {
        let decide = move |state: &State| -> Result<Vec<Change>, ControlError> {
            let stored = state.cluster().ok_or(ControlError::NoCluster)?;
            let (version, mut cluster) = (stored.meta.version, Box::new(Cluster::clone(stored)));
            cluster.extensions.api_port = port;
            Ok(vec![Change::UpdateCluster { version, cluster }])
        };
        Box::pin(async move { crate::backups::commit(&self.store, &decide).await })
    }

    /// Returns the CA's certificate in PEM. Creates the CA if the cluster has none.
    pub async fn api_authority(&self) -> Result<String, ControlError> {
        for _ in 0..ATTEMPTS {
            let state = self.basis().await?;
            let stored = state.cluster().ok_or(ControlError::NoCluster)?;
            if let Some(authority) = &stored.extensions.api_authority {
                return Ok(authority.chain.clone());
            }
            let created = shoal_acme::local::create_api_root(stored.id.as_str(), clock::now());
            let created = created.map_err(ControlError::precondition)?;
            let certificate = created.chain.clone();
            let mut cluster = Box::new(Cluster::clone(stored));
            cluster.extensions.api_authority = Some(created);
            let version = stored.meta.version;
            match self
                .propose(Change::UpdateCluster { version, cluster })
                .await
            {
                Err(ControlError::OutOfSequence { .. }) => {}
                result => return result.map(|_| certificate),
            }
        }
        Err(Unavailable::Contention.into())
    }
}
