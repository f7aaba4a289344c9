//! Maintains a network's nftables table, which forwards VIPs and published ports to containers.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use nix::errno::Errno;

use crate::{
    model::{NetworkState, Vip},
    netlink::{
        KernelError, Socket,
        nft::{self, Transaction},
    },
    tables::{
        self, Content, content_of,
        network::{Entry, Layout},
        slots::{self, Slots},
    },
};

/// Updates the table and caches its contents.
#[derive(Debug)]
pub(crate) struct Ruleset {
    pub(crate) socket: Socket,
    known: Option<Known>,
}

/// The inputs that determine the table's contents.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Desired<'a> {
    pub(crate) layout: Layout,
    pub(crate) state: &'a Arc<NetworkState>,
    pub(crate) ports: &'a [Entry],
}

/// The cached contents of the table.
#[derive(Debug)]
struct Known {
    /// The ruleset generation at which the cache was correct. Any program's change increments it.
    generation: u32,
    layout: Layout,
    state: Arc<NetworkState>,
    slots: Slots,
    /// The number of VIPs that use each backend address.
    uses: BTreeMap<Ipv4Addr, u32>,
    counts: BTreeSet<u32>,
    /// Sorted by protocol and port.
    ports: Vec<Entry>,
}

impl Ruleset {
    /// Creates a ruleset for the namespace of `socket`.
    pub(crate) fn new(socket: Socket) -> Self {
        Self {
            socket,
            known: None,
        }
    }

    /// Applies the differences in one transaction.
    pub(crate) fn apply(&mut self, wanted: Desired<'_>) -> Result<(), KernelError> {
        let known = self.known.take();
        let is_updated = match known.filter(|known| known.layout == wanted.layout) {
            Some(known) => self.update(known, wanted)?,
            None => false,
        };
        if is_updated {
            return Ok(());
        }
        self.load(wanted)
    }

    /// Sends only the changes from the cached contents. Returns false, and changes nothing, if the cache is stale.
    fn update(&mut self, mut known: Known, wanted: Desired<'_>) -> Result<bool, KernelError> {
        let Desired {
            layout,
            state,
            ports,
        } = wanted;
        let (gone, come) = changed_vips(&known.state.vips, &state.vips);
        let current = |vip: &Vip| known.slots.get(&vip.addr).map_or(&[][..], Vec::as_slice);
        let old: Slots = gone
            .iter()
            .map(|vip| (vip.addr, current(vip).to_vec()))
            .collect();
        let new: Slots = come
            .iter()
            .map(|vip| (vip.addr, slots::place(current(vip), &vip.backends)))
            .collect();
        let ports = sorted(ports);
        let is_touched = |vip: &Ipv4Addr| old.contains_key(vip) || new.contains_key(vip);
        // The containers' IPv6 addresses may have changed.
        let are_moved = known.state.subnet6 != state.subnet6;
        let differing = |entries: &[Entry], from: &[Entry]| -> Vec<Entry> {
            let differs = |entry: &&Entry| {
                are_moved || entry.vip().as_ref().is_some_and(is_touched) || !has(from, entry)
            };
            entries.iter().filter(differs).copied().collect()
        };
        let old_ports = differing(&known.ports, &ports);
        let new_ports = differing(&ports, &known.ports);
        if old.is_empty() && new.is_empty() && old_ports.is_empty() && new_ports.is_empty() {
            known.state = state.clone();
            self.known = Some(known);
            return self.is_untouched();
        }
        let new_port_slots = new_ports
            .iter()
            .filter_map(Entry::vip)
            .filter_map(|addr| {
                let placed = new.get(&addr).or_else(|| known.slots.get(&addr));
                placed.map(|backends| (addr, backends.clone()))
            })
            .collect();
        let (old_ports, new_ports) = (
            tables::network::ports(&old_ports, &known.slots, known.state.v6()),
            tables::network::ports(&new_ports, &new_port_slots, state.v6()),
        );
        let before = old
            .values()
            .flatten()
            .chain(new.values().flatten())
            .copied()
            .collect::<BTreeSet<_>>();
        let is_used = |uses: &BTreeMap<Ipv4Addr, u32>, addr: &Ipv4Addr| {
            uses.get(addr).is_some_and(|n| *n > 0)
        };
        let touched = |uses: &BTreeMap<_, _>| {
            tables::network::selves(before.iter().filter(|addr| is_used(uses, addr)))
        };
        let (mut from, mut to) = (slots::elements(&old), slots::elements(&new));
        from.insert("self", touched(&known.uses));
        old.values()
            .flatten()
            .for_each(|addr| *known.uses.entry(*addr).or_default() -= 1);
        new.values()
            .flatten()
            .for_each(|addr| *known.uses.entry(*addr).or_default() += 1);
        to.insert("self", touched(&known.uses));
        tables::network::add_vips6(&mut from, known.state.subnet6.as_ref());
        tables::network::add_vips6(&mut to, state.subnet6.as_ref());
        from.extend(old_ports);
        to.extend(new_ports);
        let needed = tables::network::counts(new.values().map(Vec::len));
        let missing: BTreeSet<u32> = needed.difference(&known.counts).copied().collect();

        let table = tables::network::table(&layout, &BTreeSet::new());
        let mut transaction = Transaction::at(known.generation, &table);
        for count in &missing {
            for chain in &tables::network::chains_for(*count) {
                transaction.create_chain(chain);
                transaction.create_rules(chain);
            }
        }
        if !missing.is_empty() {
            let all = known.counts.union(&missing).copied().collect();
            tables::change(
                &mut transaction,
                &tables::network::picks(&known.counts),
                &tables::network::picks(&all),
            );
        }
        tables::change(&mut transaction, &from, &to);
        let batch = transaction.finish();
        let is_changed = !batch.is_empty();
        let generation = if is_changed {
            nft::next_generation(known.generation)
        } else {
            known.generation
        };
        match self.socket.apply(batch) {
            Err(error) if error.errno() == Errno::ERESTART => return Ok(false),
            result => result?,
        }

        for addr in old.keys() {
            known.slots.remove(addr);
        }
        known.slots.extend(new);
        for addr in &before {
            if known.uses.get(addr) == Some(&0) {
                known.uses.remove(addr);
            }
        }
        let counts = &known.counts | &missing;
        self.known = Some(Known {
            generation,
            state: state.clone(),
            counts,
            ports,
            ..known
        });
        Ok(is_changed || self.is_untouched()?)
    }

    /// Reads the table and fixes the differences, or recreates it if its rules differ. Existing connections are
    /// unaffected, because conntrack holds their state.
    fn load(&mut self, wanted: Desired<'_>) -> Result<(), KernelError> {
        let before = nft::generation(&mut self.socket)?;
        let found = nft::dump(&mut self.socket, tables::network::TABLE)?;
        let Complete {
            table,
            content,
            slots,
            counts,
        } = wanted.complete(found.as_ref());
        let mut transaction = Transaction::new(&table);
        match &found {
            Some(found) if found.differences(&table).is_empty() => {
                tables::change(&mut transaction, &content_of(&table, found), &content);
            }
            found => {
                if found.is_some() {
                    transaction.delete_table();
                }
                transaction.create_table();
                tables::change(&mut transaction, &Content::new(), &content);
            }
        }
        let batch = transaction.finish();
        let sends = !batch.is_empty();
        self.socket.apply(batch)?;
        let mut uses = BTreeMap::new();
        slots
            .values()
            .flatten()
            .for_each(|addr| *uses.entry(*addr).or_insert(0) += 1);
        let generation = nft::own_generation(&mut self.socket, before, sends)?;
        self.known = generation.map(|generation| Known {
            generation,
            layout: wanted.layout,
            state: wanted.state.clone(),
            ports: sorted(wanted.ports),
            slots,
            uses,
            counts,
        });
        Ok(())
    }

    /// Describes how the table differs from `wanted`. If it differs, the cached contents are discarded.
    pub(crate) fn differences(&mut self, wanted: Desired<'_>) -> Result<Vec<String>, KernelError> {
        let found = nft::dump(&mut self.socket, tables::network::TABLE)?;
        let Complete { table, content, .. } = wanted.complete(found.as_ref());
        let differences = match found {
            None => vec!["its table is missing".to_owned()],
            Some(found) => {
                let mut differences = found.differences(&table);
                differences.extend(tables::differences(&content_of(&table, &found), &content));
                differences
            }
        };
        if !differences.is_empty() {
            self.known = None;
        }
        Ok(differences)
    }

    /// Returns whether the ruleset is unchanged since the table was last known to be correct.
    pub(crate) fn is_untouched(&mut self) -> Result<bool, KernelError> {
        let generation = nft::generation(&mut self.socket)?;
        Ok(self
            .known
            .as_ref()
            .is_some_and(|known| known.generation == generation))
    }
}

/// A table with all its elements, and the slots and counts from which they are derived.
struct Complete {
    table: nft::Table,
    content: Content,
    slots: Slots,
    counts: BTreeSet<u32>,
}

impl Desired<'_> {
    /// Builds the whole table. Backends keep the indices that they have in `found`, and chains for unused backend
    /// counts are kept.
    fn complete(self, found: Option<&nft::Found>) -> Complete {
        let Desired {
            layout,
            state,
            ports,
        } = self;
        let empty = nft::Elements::new();
        let elements = |name: &str| {
            found
                .and_then(|found| found.elements.get(name))
                .unwrap_or(&empty)
        };
        let current = slots::read(elements("svc"), elements("be"));
        let place = |addr, backends| {
            slots::place(
                current.get(addr).map(Vec::as_slice).unwrap_or_default(),
                backends,
            )
        };
        let slots: Slots = state
            .vips
            .iter()
            .map(|vip| (vip.addr, place(&vip.addr, &vip.backends)))
            .collect();
        let mut counts = tables::network::counts(state.vips.iter().map(|vip| vip.backends.len()));
        let kept = elements("pick")
            .keys()
            .filter_map(|key| key.as_slice().try_into().ok());
        counts.extend(kept.map(u32::from_ne_bytes).filter(|count| *count > 0));

        let table = tables::network::table(&layout, &counts);
        let mut content = slots::elements(&slots);
        content.extend(tables::network::picks(&counts));
        content.extend(tables::network::ports(ports, &slots, state.v6()));
        content.insert(
            "self",
            tables::network::selves(tables::network::backends(state)),
        );
        tables::network::add_vips6(&mut content, state.subnet6.as_ref());
        Complete {
            table,
            content,
            slots,
            counts,
        }
    }
}

/// Returns the VIPs of `old` and of `new` that differ between the two. Both must be sorted by address.
fn changed_vips<'a>(old: &'a [Vip], new: &'a [Vip]) -> (Vec<&'a Vip>, Vec<&'a Vip>) {
    let (mut gone, mut come) = (Vec::new(), Vec::new());
    if std::ptr::eq(old, new) {
        return (gone, come);
    }
    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    loop {
        match (old.peek(), new.peek()) {
            (Some(one), Some(other)) if one == other => {
                old.next();
                new.next();
            }
            (Some(one), other) if other.is_none_or(|other| one.addr <= other.addr) => {
                gone.extend(old.next());
            }
            (_, Some(_)) => come.extend(new.next()),
            (_, None) => return (gone, come),
        }
    }
}

fn sorted(ports: &[Entry]) -> Vec<Entry> {
    let mut ports = ports.to_vec();
    ports.sort_unstable_by_key(Entry::key);
    ports
}

/// Whether `sorted` holds this entry.
fn has(sorted: &[Entry], entry: &Entry) -> bool {
    sorted
        .binary_search_by_key(&entry.key(), Entry::key)
        .is_ok_and(|at| sorted[at] == *entry)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Backends = BTreeMap<u8, Vec<u8>>;

    fn vips(of: &Backends) -> Vec<Vip> {
        let addr = |n: u8| Ipv4Addr::new(10, 0, 0, n);
        of.iter()
            .map(|(vip, backends)| Vip {
                addr: addr(*vip),
                backends: backends.iter().map(|n| addr(*n)).collect(),
            })
            .collect()
    }

    fn any_backends() -> impl Strategy<Value = Backends> {
        prop::collection::btree_map(0_u8..8, prop::collection::vec(0_u8..3, 0..2), 0..8)
    }

    proptest! {
        #[test]
        fn a_comparison_finds_all_added_and_removed_virtual_ips(old in any_backends(), new in any_backends()) {
            let (old, new) = (vips(&old), vips(&new));
            let (gone, come) = changed_vips(&old, &new);
            prop_assert_eq!(gone, old.iter().filter(|vip| !new.contains(vip)).collect::<Vec<_>>());
            prop_assert_eq!(come, new.iter().filter(|vip| !old.contains(vip)).collect::<Vec<_>>());
        }
    }
}
