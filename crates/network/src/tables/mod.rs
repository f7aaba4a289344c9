//! The contents of Shoal's `nf_tables` tables, as data. This module is pure and makes no kernel calls.

pub(crate) mod bridge;
pub(crate) mod closing;
pub(crate) mod host;
pub(crate) mod network;
pub(crate) mod slots;
pub(crate) mod vxlan;

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
};

use crate::{
    model::Protocol,
    netlink::nft::{Elements, Found, Table, Transaction},
};

/// Elements of several sets, by the set's name.
pub(crate) type Content = BTreeMap<&'static str, Elements>;

/// Selects the tables to read when comparing the kernel with the desired state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tables {
    All,
    /// Only the tables whose ruleset generation has changed since they were last correct.
    Touched,
}

/// A key with its old and its new data.
pub(crate) type Difference<'a> = (&'a [u8], Option<&'a Vec<u8>>, Option<&'a Vec<u8>>);

/// Returns the elements that differ, by key. It makes a single pass over both sets, because with thousands of elements this
/// comparison dominates a small change.
pub(crate) fn differing<'a>(old: &'a Elements, new: &'a Elements) -> Vec<Difference<'a>> {
    let mut found = Vec::new();
    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    loop {
        let order = match (old.peek(), new.peek()) {
            (Some((old, _)), Some((new, _))) => old.cmp(new),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return found,
        };
        let was = if order.is_le() { old.next() } else { None };
        let is = if order.is_ge() { new.next() } else { None };
        let (was_data, is_data) = (was.map(|(_, data)| data), is.map(|(_, data)| data));
        if was_data != is_data {
            let (key, _) = was.or(is).expect("one of them has an element");
            found.push((key.as_slice(), was_data, is_data));
        }
    }
}

/// Adds the changes from `old` to `new` to the transaction. Sets that are absent from `new` are left unchanged.
pub(crate) fn change(transaction: &mut Transaction<'_>, old: &Content, new: &Content) {
    let none = Elements::new();
    for (set, new) in new {
        let changed = differing(old.get(set).unwrap_or(&none), new);
        // Delete replaced elements first, because the kernel rejects duplicate keys.
        let gone = changed.iter().filter(|(_, was, _)| was.is_some());
        transaction.delete(set, gone.map(|(key, _, _)| *key));
        let added = changed.iter();
        let added = added.filter_map(|(key, _, is)| Some((*key, is.as_ref()?.as_slice())));
        transaction.add(set, added);
    }
}

/// Returns the elements of the sets that `table` declares.
pub(crate) fn content_of(table: &Table, found: &Found) -> Content {
    let elements = |name: &str| found.elements.get(name).cloned().unwrap_or_default();
    table
        .sets
        .iter()
        .map(|set| (set.name, elements(set.name)))
        .collect()
}

/// Adds the elements of `more` whose keys are missing from `content`.
pub(crate) fn fill(content: &mut Content, more: Content) {
    for (set, elements) in more {
        let into = content.entry(set).or_default();
        for (key, data) in elements {
            into.entry(key).or_insert(data);
        }
    }
}

/// Describes the differences, in at most one sentence per element.
pub(crate) fn differences(old: &Content, new: &Content) -> Vec<String> {
    let none = Elements::new();
    let mut found = Vec::new();
    for (set, new) in new {
        let old = old.get(set).unwrap_or(&none);

        for key in old.keys().filter(|key| !new.contains_key(*key)) {
            found.push(format!("element {key:02x?} of {set} should not be there"));
        }
        for (key, data) in new {
            match old.get(key) {
                None => found.push(format!("element {key:02x?} of {set} is missing")),
                Some(is) if is != data => {
                    found.push(format!("element {key:02x?} of {set} has the wrong value"));
                }
                Some(_) => {}
            }
        }
    }
    found
}

/// Encodes an address as a field. Every field is a multiple of four bytes, like the kernel's registers.
pub(crate) fn address(addr: Ipv4Addr) -> [u8; 4] {
    addr.octets()
}

/// Encodes an IPv6 address (four fields) and a port.
pub(crate) fn address6(addr: Ipv6Addr, number: u16) -> Vec<u8> {
    [&addr.octets()[..], &port(number)].concat()
}

pub(crate) fn port(port: u16) -> [u8; 4] {
    let [high, low] = port.to_be_bytes();
    [high, low, 0, 0]
}

pub(crate) fn protocol(protocol: Protocol) -> [u8; 4] {
    [protocol as u8, 0, 0, 0]
}

pub(crate) fn number(number: u32) -> [u8; 4] {
    number.to_ne_bytes()
}

pub(crate) fn join<const N: usize>(fields: [[u8; 4]; N]) -> Vec<u8> {
    fields.concat()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn elements() -> impl Strategy<Value = Elements> {
        let bytes = || prop::collection::vec(0u8..3, 0..3);
        prop::collection::btree_map(bytes(), bytes(), 0..8)
    }

    proptest! {
        #[test]
        fn comparing_two_nftables_maps_finds_exactly_the_changed_keys(old in elements(), new in elements()) {
            let keys: BTreeSet<_> = old.keys().chain(new.keys()).collect();
            let expected: Vec<Difference<'_>> = keys
                .into_iter()
                .map(|key| (key.as_slice(), old.get(key), new.get(key)))
                .filter(|(_, was, is)| was != is)
                .collect();
            prop_assert_eq!(differing(&old, &new), expected);
        }
    }
}
