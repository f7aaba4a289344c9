//! Finds differences between the kernel and the last applied state.

use std::collections::BTreeMap;

use super::{State, underlay};
use crate::{
    host::NearEnd,
    model::Difference,
    netlink::KernelError,
    routed::{HostContext, Network},
    sys,
    tables::Tables,
};

/// The number of namespaces that a periodic comparison enters. Other programs change the host's
/// side, which is always compared, but hardly ever these.
const NAMESPACES_PER_CHECK: usize = 8;

impl State {
    pub(crate) fn diff(&mut self, tables: Tables) -> Vec<Difference> {
        let mut found = Vec::new();
        if !self.applied {
            return found;
        }
        if let Err(error) = self.diff_into(tables, &mut found) {
            found.push(Difference {
                network: None,
                what: format!("failed to compare the kernel with the desired state: {error}"),
            });
        }
        found
    }

    pub(super) fn diff_into(
        &mut self,
        tables: Tables,
        found: &mut Vec<Difference>,
    ) -> Result<(), KernelError> {
        self.host.doubt();
        let content = self.host.content()?.unwrap_or_default();
        found.extend(self.bridge_differences()?);
        let mut entries = self.bridge_ports();
        let mut ends = BTreeMap::new();
        let turns = if tables == Tables::All {
            1
        } else {
            self.networks.len().div_ceil(NAMESPACES_PER_CHECK)
        };
        self.checks += usize::from(tables != Tables::All);

        let ids: Vec<String> = self.networks.keys().cloned().collect();
        for (position, id) in ids.into_iter().enumerate() {
            let Some(state) = self.networks[&id].state.clone() else {
                found.push(Difference {
                    network: Some(id),
                    what: "was never applied completely".to_owned(),
                });
                continue;
            };
            let ports = self.ports(&id, &state, &content, &mut Vec::new());
            if position % turns != self.checks % turns {
                ends.extend(
                    self.networks[&id]
                        .uplink()
                        .map(|slot| (slot, NearEnd::of(&state))),
                );
                entries.extend(ports.host);
                continue;
            }

            let is = self
                .host
                .uplink_into(self.networks[&id].namespace(), self.networks[&id].uplink())?;
            let context = HostContext {
                config: &self.config,
                underlay: underlay(&state, &self.host, self.underlay.as_ref(), &self.sealed),
                sender: self.sender_for(&state),
                mtu: &self.mtu,
            };
            let network = self.networks.get_mut(&id).expect("its key was just listed");
            let routing = network.routing()?;
            let mut what =
                network.differences(context, &state, &ports.network, (&routing, tables))?;
            if is != network.uplink() {
                what.push("its uplink is gone".to_owned());
                network.set_uplink(is);
            }
            if sys::open_pinned(&self.config.pins().join(&id))
                .ok()
                .flatten()
                .is_none()
            {
                what.push("its namespace is not pinned".to_owned());
            }
            what.extend(self.container_differences(&id, &routing));
            ends.extend(is.map(|slot| (slot, NearEnd::of(&state))));
            entries.extend(ports.host);
            found.extend(what.into_iter().map(|what| Difference {
                network: Some(id.clone()),
                what,
            }));
        }
        let host = |what| Difference {
            network: None,
            what,
        };
        let (_, uplinks) = self.host.plan_uplinks(&ends)?;
        if !uplinks.is_empty() {
            self.networks.values_mut().for_each(Network::forget_base);
        }
        found.extend(uplinks.into_iter().map(host));
        found.extend(self.sealed.differences()?.into_iter().map(host));
        found.extend(self.proxy.difference(&mut self.host.route)?.map(host));
        entries.extend(&self.left);
        let ports = self.host.port_differences(&entries, tables)?;
        found.extend(ports.into_iter().map(host));
        let mut states = self.states.values();
        let are_any = states.any(|state| state.is_forwarded());
        let firewall = self.host.firewall_differences(are_any)?;
        found.extend(firewall.into_iter().map(host));
        let strays = self.stray_uplinks([])?.unwrap_or_default();
        if !strays.is_empty() {
            self.swept = None;
        }
        found.extend(
            strays
                .iter()
                .map(|index| host(format!("interface {index} belongs to no network"))),
        );
        let pins = self
            .pinned()
            .map_err(|error| KernelError::new("list of pinned namespaces", &error))?;
        let unknown = pins
            .into_iter()
            .filter(|(id, _)| !self.networks.contains_key(id));
        found.extend(unknown.map(|(id, _)| host(format!("namespace {id} belongs to no network"))));
        Ok(())
    }
}
