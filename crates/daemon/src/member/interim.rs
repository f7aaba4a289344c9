//! Replaces a manager's certificate that has expired or is not valid yet.
//!
//! Only a leader renews certificates, but managers need valid ones to elect it. Every manager has
//! the root key, so it signs an interim certificate for itself. That one is due for renewal at
//! once, and other managers accept it only from a node that they know as a manager.

use shoal_transport::{
    ca::Authority,
    clock::{self, Utc},
    identity::{Credentials, NodeKey},
};
use tracing::warn;

use super::{connector::Connector, error::MemberError, state::Member};

impl Member {
    /// Installs an interim certificate, if this node is a manager without a valid one.
    pub(super) fn ensure_valid_certificate(
        &self,
        connector: &Connector,
    ) -> Result<(), MemberError> {
        let (old, now) = (connector.credentials(), clock::now());
        let Some(manager) = self.manager().filter(|_| !old.validity().contains(now)) else {
            return Ok(());
        };
        let state = manager.control().local_state();
        let Some(trust) = state.cluster().map(|cluster| &cluster.trust) else {
            return Ok(());
        };

        let key = NodeKey::generate();
        let authority = Authority::open(&trust.root_certificate, &trust.root_key)?;
        let certificate = authority.issue_interim(&key.signing_request(), old.identity(), now)?;

        // The local state may be outdated, so the node keeps its roots. The signing one is first.
        let mut roots = old.trusted_roots();
        roots.sort_by_key(|root| *root != trust.root_certificate.as_slice());
        let credentials = Credentials::new(key, certificate, roots.concat())?;

        // It is not saved, because the old certificate is still good if the clock is wrong.
        connector.credentials.send_replace(credentials);
        warn!(
            validity = %old.validity(),
            "this manager's certificate is not valid at the current time; using an interim one"
        );
        Ok(())
    }

    /// Describes the node's certificate if it is not valid at the current time.
    pub(crate) fn certificate_problem(&self) -> Option<String> {
        let (validity, now) = (
            self.connector.as_ref()?.credentials().validity(),
            clock::now(),
        );
        (!validity.contains(now)).then(|| {
            format!(
                "This node's certificate is valid from {validity}, but its clock says {}. Correct the \
                 clock, or see \"A node certificate has expired\" in docs/recover.md",
                Utc(now)
            )
        })
    }
}
