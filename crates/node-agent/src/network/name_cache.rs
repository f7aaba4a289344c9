//! Keeps the DNS names of unchanged networks between passes. A router's node is in the network of
//! every routed project, and their names are most of a pass's work.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use shoal_engine::datapath::GroupName;
use shoal_types::{NetworkId, wire::NetworkAssignment};

use super::{names::names, nodes::Serving};

#[derive(Debug, Default)]
pub struct NameCache(BTreeMap<NetworkId, Entry>);

#[derive(Debug)]
pub(super) struct Entry {
    network: Arc<NetworkAssignment>,
    serving: Serving,
    pub(super) plain: Arc<BTreeMap<String, Vec<Ipv4Addr>>>,
    pub(super) by_stack: Arc<BTreeMap<String, Vec<GroupName>>>,
}

impl NameCache {
    /// Takes the names from the cache of the previous pass, unless their inputs have changed.
    pub(super) fn get(
        &mut self,
        previous: &mut Self,
        network: &Arc<NetworkAssignment>,
        serving: &Serving,
    ) -> &Entry {
        let known = previous.0.remove(&network.id);
        let known =
            known.filter(|old| Arc::ptr_eq(&old.network, network) && old.serving == *serving);

        let entry = known.unwrap_or_else(|| {
            let names = names(network, serving);
            Entry {
                network: network.clone(),
                serving: serving.clone(),
                plain: names.plain.into(),
                by_stack: names.by_stack.into(),
            }
        });
        self.0.entry(network.id).or_insert(entry)
    }
}
