//! Reservations of subnets and VXLAN ids, so that networks that are created concurrently choose different ones.

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_types::{NetworkId, object::Network};

use super::error::ControlError;
use crate::allocate::Claim;

/// The claims of all networks that are being created. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Claims(Arc<Mutex<Vec<Claim>>>);

impl Claims {
    /// Calls `choose` with the existing claims, and reserves the subnet and VXLAN id that it returns. Other claims cannot
    /// change during the call.
    pub(super) fn claim(
        &self,
        choose: impl FnOnce(&[Claim]) -> Result<Network, ControlError>,
    ) -> Result<(Network, ClaimGuard<'_>), ControlError> {
        let mut claims = self.0.lock();
        let network = choose(&claims)?;
        claims.push(Claim {
            network: network.id,
            subnet: network.subnet,
            vni: network.vni,
        });
        let guard = ClaimGuard(self, network.id);
        Ok((network, guard))
    }
}

/// Releases a network's claim when dropped.
pub(super) struct ClaimGuard<'a>(&'a Claims, NetworkId);

impl Drop for ClaimGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().retain(|claim| claim.network != self.1);
    }
}
