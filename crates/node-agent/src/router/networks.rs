//! Attaches the router's network namespace to the routed networks, like a container.

use std::{
    collections::BTreeMap,
    fs, io,
    net::Ipv4Addr,
    os::fd::BorrowedFd,
    path::{Path, PathBuf},
};

use shoal_engine::datapath::{AttachError, ContainerEndpoints, Datapath, Endpoint, KernelError};
use shoal_fs::Durability;
use shoal_types::{NetworkId, text::error_chain};
use tracing::warn;

/// The owner of the router's addresses in the datapath.
const OWNER: &str = "router";
/// The datapath's limit for interface numbers.
const NUMBERS: u32 = 10_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum NetworksError {
    #[error("failed to attach the router to its networks")]
    Attach(#[from] AttachError),
    #[error("failed to disconnect the router from a network")]
    Disconnect(#[from] KernelError),
    #[error("failed to record the router's networks")]
    Record(#[from] io::Error),
}

/// A network, the router's address in it, and the number of the interface.
type Interface = (NetworkId, Ipv4Addr, u32);
/// The last interface number that was used, and the interfaces.
type Record = (u32, Vec<Interface>);

pub(super) struct Networks {
    datapath: Datapath,
    /// The file with the [`Record`]. An interface must keep its number when the daemon restarts.
    path: PathBuf,
    /// The addresses that this daemon has attached, or `None` if they must be attached again.
    attached: Option<BTreeMap<NetworkId, Ipv4Addr>>,
}

impl Networks {
    pub(super) fn new(datapath: Datapath, directory: &Path) -> Self {
        Self {
            datapath,
            path: directory.join("networks"),
            attached: None,
        }
    }

    /// Attaches `namespace` to these networks, and disconnects it from all others.
    pub(super) async fn attach(
        &mut self,
        namespace: BorrowedFd<'_>,
        addresses: &BTreeMap<NetworkId, Ipv4Addr>,
    ) -> Result<(), NetworksError> {
        if self.attached.as_ref() == Some(addresses) {
            return Ok(());
        }
        self.attached = None;
        let before = self.load();
        let after = next_record(&before, addresses);
        let mut removed = before.1;
        removed.retain(|interface| !after.1.contains(interface));
        for (network, addr, _) in removed {
            let network = network.as_str();
            self.datapath.disconnect(network, addr, OWNER).await?;
        }

        let json = serde_json::to_vec(&after).map_err(io::Error::from)?;
        shoal_fs::replace(&self.path, &json, Durability::Unflushed)?;
        let endpoint = |(network, addr, number): &Interface| Endpoint {
            network: network.to_string(),
            addr: *addr,
            number: *number,
            mac: None,
            interface: None,
            options: Default::default(),
        };
        let group = ContainerEndpoints {
            owner: OWNER.to_owned(),
            endpoints: after.1.iter().map(endpoint).collect(),
            without_dns: true,
            ..ContainerEndpoints::default()
        };
        let namespace = namespace.try_clone_to_owned()?;
        self.datapath.attach(namespace, group).await?;
        self.attached = Some(addresses.clone());
        Ok(())
    }

    /// Releases all addresses. The interfaces are deleted with the namespace.
    pub(super) async fn detach(&mut self) {
        self.attached = None;
        for (network, addr, _) in self.load().1 {
            if let Err(error) = self.datapath.detach(network.as_str(), addr, OWNER).await {
                let error = error_chain(&error);
                warn!(network.id = %network, error, "failed to detach the router from a network");
            }
        }
    }

    fn load(&self) -> Record {
        let json = fs::read(&self.path).unwrap_or_default();
        serde_json::from_slice(&json).unwrap_or_default()
    }
}

/// Keeps the interfaces that are still wanted, and appends the missing ones.
///
/// Numbers count down and are not reused at once. The number is also the metric of the interface's routes and selects its
/// routing table, so the routes and rules that a removed network leaves behind never take precedence.
fn next_record(before: &Record, addresses: &BTreeMap<NetworkId, Ipv4Addr>) -> Record {
    let (mut last, mut interfaces) = before.clone();
    interfaces.retain(|(network, addr, _)| addresses.get(network) == Some(addr));
    for (network, addr) in addresses {
        if interfaces.iter().any(|(known, ..)| known == network) {
            continue;
        }
        let mut numbers = (0..last).rev().chain((last..NUMBERS).rev());
        let free = numbers.find(|number| interfaces.iter().all(|(.., used)| used != number));
        // If no number is free, the datapath rejects the duplicate.
        last = free.unwrap_or(last);
        interfaces.push((*network, *addr, last));
    }
    (last, interfaces)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interfaces_keep_their_numbers_and_new_ones_get_unused_numbers() {
        let [a, b] = [1, 2].map(|n| NetworkId::from_random([n; 17]));
        let [one, two] = [1, 2].map(|n| Ipv4Addr::new(10, 0, 0, n));
        let first = next_record(&Record::default(), &[(b, one)].into());
        assert_eq!(first, (9999, vec![(b, one, 9999)]));
        let both = next_record(&first, &[(a, two), (b, one)].into());
        assert_eq!(both, (9998, vec![(b, one, 9999), (a, two, 9998)]));
        let moved = next_record(&both, &[(a, one)].into());
        assert_eq!(moved, (9997, vec![(a, one, 9997)]));
        let wrapped = next_record(&(0, first.1), &[(a, two), (b, one)].into());
        assert_eq!(wrapped, both);
    }
}
