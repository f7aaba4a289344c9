//! The CA of `--api-addr`. It is separate from the nodes' root, so that a root rotation invalidates no access token.

use shoal_raft_store::Change;
use shoal_transport::clock;
use shoal_types::object::Cluster;

use super::{
    error::{ControlError, Unavailable},
    handle::Control,
};

const ATTEMPTS: usize = 3;

impl Control {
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
