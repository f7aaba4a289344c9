//! Describes an `nf_tables` table as data, writes it in one transaction, and reads it back.
//!
//! The constants come from `linux/netfilter/nf_tables.h` and nfnetlink.h. Integers in messages are in network byte order.
//! Registers hold values as the packet path sees them: addresses and ports in network order, and marks in host order.

mod dump;
mod expr;
mod foreign;
mod summary;

use std::{collections::BTreeMap, time::Duration};

use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL};

use super::Batch;
use crate::hash::fnv64;

pub(crate) use dump::{Found, dump, generation, next_generation, own_generation, tables};
pub(crate) use expr::{Expr, PortField, padded, reg};
pub(crate) use foreign::{
    ChainName, ForeignChain, ForeignRule, change_foreign, foreign_chains, foreign_rules,
};
pub(crate) use summary::{Condition, Summary, Verdict};

const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 0x10;
const NFNL_MSG_BATCH_END: u16 = 0x11;
/// The family of all our tables, whose rules see packets of both versions.
const NFPROTO_INET: u8 = 1;
/// The IP version of a packet.
const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;

pub(super) const NEWTABLE: u16 = message(0);
pub(super) const GETTABLE: u16 = message(1);
const DELTABLE: u16 = message(2);
pub(super) const NEWCHAIN: u16 = message(3);
pub(super) const GETCHAIN: u16 = message(4);
pub(super) const NEWRULE: u16 = message(6);
const DELRULE: u16 = message(8);
pub(super) const GETRULE: u16 = message(7);
pub(super) const NEWSET: u16 = message(9);
pub(super) const GETSET: u16 = message(10);
pub(super) const NEWSETELEM: u16 = message(12);
pub(super) const GETSETELEM: u16 = message(13);
const DELSETELEM: u16 = message(14);
pub(super) const GETGEN: u16 = message(16);

const NFT_TABLE_F_OWNER: u32 = 0x2;
const NFT_SET_MAP: u32 = 0x8;
const NFT_SET_TIMEOUT: u32 = 0x10;
const NFT_SET_EVAL: u32 = 0x20;
/// Key type of a map's data when it holds verdicts (`NFT_DATA_VERDICT`).
const NFT_DATA_VERDICT: u32 = 0xffff_ff00;
/// Elements per message: an attribute holds 64 KiB, an element of ours at most 96 bytes.
const CHUNK: usize = 400;

const fn message(number: u16) -> u16 {
    (NFNL_SUBSYS_NFTABLES << 8) | number
}

/// Returns the fixed header of an nfnetlink message (struct nfgenmsg).
pub(super) fn family(protocol: u8, resource: u16) -> [u8; 4] {
    let [high, low] = resource.to_be_bytes();
    [protocol, 0, high, low]
}

/// Contents of one set or map, by key. A set's data is empty.
pub(crate) type Elements = BTreeMap<Vec<u8>, Vec<u8>>;

/// The type of a set's key or data field. It determines the size, and how `nft list` prints the field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Address,
    /// An IPv6 address.
    Address6,
    Protocol,
    Port,
    Mark,
    /// An interface's name.
    Interface,
}

impl Field {
    /// Returns the type's number in `nft` (datatype.h).
    fn number(self) -> u32 {
        match self {
            Self::Address => 7,
            Self::Address6 => 8,
            Self::Protocol => 12,
            Self::Port => 13,
            Self::Mark => 19,
            Self::Interface => 41,
        }
    }

    /// In bytes, a multiple of four.
    fn length(self) -> u32 {
        match self {
            Self::Address6 | Self::Interface => 16,
            Self::Address | Self::Protocol | Self::Port | Self::Mark => 4,
        }
    }
}

/// A type of concatenated fields, each padded to four bytes.
fn type_of(fields: &[Field]) -> (u32, u32) {
    // A single port or protocol is shorter than four bytes, but this crate only uses them in
    // concatenations.
    let kind = fields
        .iter()
        .fold(0, |kind, field| kind << 6 | field.number());
    (kind, fields.iter().map(|field| field.length()).sum())
}

/// Returns the user data that gives `nft` the byte order of keys (libnftnl type 0) and values (type 1). 1 is host
/// order, and 2 is network order.
fn byte_orders(set: &Set) -> Vec<u8> {
    let order = |fields: &[Field]| match fields {
        [Field::Mark | Field::Interface] => 1_u32,
        _ => 2,
    };
    let mut orders = vec![(0, order(set.key))];
    if let Data::Fields(fields) = set.data {
        orders.push((1, order(fields)));
    }
    orders
        .iter()
        .flat_map(|(kind, order)| [&[*kind, 4][..], &order.to_ne_bytes()].concat())
        .collect()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Data {
    /// A set, not a map.
    None,
    /// A set whose elements have a timeout.
    Expiring,
    /// Like `Expiring`, but rules add the elements. The kernel limits it to 65,535.
    Dynamic,
    Fields(&'static [Field]),
    /// A verdict map: goes to a chain.
    Chain,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Set {
    pub(crate) name: &'static str,
    pub(crate) key: &'static [Field],
    pub(crate) data: Data,
}

impl Set {
    pub(crate) fn new(name: &'static str, key: &'static [Field], data: Data) -> Self {
        Self { name, key, data }
    }

    pub(super) fn key_length(&self) -> u32 {
        type_of(self.key).1
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Base {
    pub(crate) kind: &'static str,
    pub(crate) hook: Hook,
    pub(crate) priority: i32,
}

/// Hook numbers (linux/netfilter.h).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chain {
    pub(crate) name: String,
    pub(crate) base: Option<Base>,
    pub(crate) rules: Vec<Vec<Expr>>,
}

impl Chain {
    /// Creates a chain that is reached only by a `goto`.
    pub(crate) fn regular(name: impl Into<String>, rules: Vec<Vec<Expr>>) -> Self {
        let name = name.into();
        Self {
            name,
            base: None,
            rules,
        }
    }

    /// Creates a base chain of the type `filter`.
    pub(crate) fn filter(name: &str, hook: Hook, priority: i32, rules: Vec<Vec<Expr>>) -> Self {
        Self::regular(name, rules).hooked("filter", hook, priority)
    }

    /// Creates a base chain of the type `nat`.
    pub(crate) fn nat(name: &str, hook: Hook, priority: i32, rules: Vec<Vec<Expr>>) -> Self {
        Self::regular(name, rules).hooked("nat", hook, priority)
    }

    fn hooked(self, kind: &'static str, hook: Hook, priority: i32) -> Self {
        let base = Some(Base {
            kind,
            hook,
            priority,
        });
        Self { base, ..self }
    }
}

/// A table without its elements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) name: String,
    pub(crate) sets: Vec<Set>,
    pub(crate) chains: Vec<Chain>,
}

impl Table {
    pub(crate) fn set(&self, name: &str) -> Option<&Set> {
        self.sets.iter().find(|set| set.name == name)
    }
}

/// An atomic transaction under construction.
#[derive(Debug)]
pub(crate) struct Transaction<'a> {
    batch: Batch,
    table: &'a Table,
    empty: bool,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(table: &'a Table) -> Self {
        Self::begin(table, |_| {})
    }

    /// Starts a transaction that fails with ERESTART if the ruleset is no longer at this generation (`NFNL_BATCH_GENID`).
    pub(crate) fn at(generation: u32, table: &'a Table) -> Self {
        Self::begin(table, |batch| {
            batch.attr_be32(1, generation);
        })
    }

    fn begin(table: &'a Table, condition: impl FnOnce(&mut Batch)) -> Self {
        let mut batch = Batch::default();
        let head = family(0, NFNL_SUBSYS_NFTABLES);
        condition(batch.message("", NFNL_MSG_BATCH_BEGIN, 0, &head));
        Self {
            batch,
            table,
            empty: true,
        }
    }

    /// Returns the finished batch. An empty batch is not sent.
    pub(crate) fn finish(mut self) -> Batch {
        if self.empty {
            return Batch::default();
        }
        self.batch
            .message("", NFNL_MSG_BATCH_END, 0, &family(0, NFNL_SUBSYS_NFTABLES));
        self.batch
    }

    pub(crate) fn delete_table(&mut self) {
        self.message(format!("delete table {}", self.table.name), DELTABLE, 0);
    }

    /// Fails the transaction with EEXIST if the table exists.
    pub(crate) fn require_new_table(&mut self) {
        let label = format!("table {}", self.table.name);
        self.message(label, NEWTABLE, NLM_F_CREATE | NLM_F_EXCL);
    }

    /// Creates the table with its sets, chains and rules.
    pub(crate) fn create_table(&mut self) {
        self.create_table_with(0);
    }

    /// Like [`Self::create_table`], but only the sending socket can change the table, and closing that socket deletes it.
    pub(crate) fn create_owned_table(&mut self) {
        self.create_table_with(NFT_TABLE_F_OWNER);
    }

    fn create_table_with(&mut self, flags: u32) {
        let table = self.table;
        self.message(format!("table {}", table.name), NEWTABLE, NLM_F_CREATE)
            .attr_be32(2, flags);
        for (set, id) in table.sets.iter().zip(1..) {
            self.create_set(set, id);
        }
        for chain in &table.chains {
            self.create_chain(chain);
        }
        // Rules come after all chains because they may go to any of them.
        for chain in &table.chains {
            self.create_rules(chain);
        }
    }

    pub(crate) fn create_chain(&mut self, chain: &Chain) {
        let batch = self
            .message(format!("chain {}", chain.name), NEWCHAIN, NLM_F_CREATE)
            .attr_str(3, &chain.name);
        if let Some(base) = chain.base {
            batch
                .nest(4, |b| {
                    b.attr_be32(1, base.hook as u32)
                        .attr(2, &base.priority.to_be_bytes());
                })
                .attr_str(7, base.kind);
        }
    }

    pub(crate) fn replace_rules(&mut self, chain: &Chain) {
        self.message(format!("flush chain {}", chain.name), DELRULE, 0)
            .attr_str(2, &chain.name);
        self.create_rules(chain);
    }

    pub(crate) fn create_rules(&mut self, chain: &Chain) {
        for (rule, number) in chain.rules.iter().zip(1..) {
            let label = format!("rule {number} of chain {}", chain.name);
            self.message(label, NEWRULE, NLM_F_CREATE | NLM_F_APPEND)
                .attr_str(2, &chain.name)
                .nest(4, |b| rule.iter().for_each(|expr| expr.encode(b)))
                .attr(7, &signature(rule));
        }
    }

    fn create_set(&mut self, set: &Set, id: u32) {
        let (key_type, key_length) = type_of(set.key);
        let flags = match set.data {
            Data::None => 0,
            Data::Expiring => NFT_SET_TIMEOUT,
            Data::Dynamic => NFT_SET_TIMEOUT | NFT_SET_EVAL,
            Data::Fields(_) | Data::Chain => NFT_SET_MAP,
        };
        let batch = self
            .message(format!("set {}", set.name), NEWSET, NLM_F_CREATE)
            .attr_str(2, set.name)
            .attr_be32(3, flags)
            .attr_be32(4, key_type)
            .attr_be32(5, key_length);
        match set.data {
            Data::None | Data::Expiring | Data::Dynamic => {}
            Data::Chain => {
                batch.attr_be32(6, NFT_DATA_VERDICT);
            }
            Data::Fields(fields) => {
                let (data_type, data_length) = type_of(fields);
                batch.attr_be32(6, data_type).attr_be32(7, data_length);
            }
        }
        batch.attr_be32(10, id).attr(13, &byte_orders(set));
    }

    pub(crate) fn add<'e>(
        &mut self,
        set: &str,
        elements: impl IntoIterator<Item = (&'e [u8], &'e [u8])>,
    ) {
        let is_goto = self
            .table
            .set(set)
            .is_some_and(|set| set.data == Data::Chain);
        self.elements(set, NEWSETELEM, NLM_F_CREATE, elements, |batch, data| {
            if is_goto {
                let chain = str::from_utf8(data).expect("chain names are ours");
                batch.nest(2, |b| expr::goto(b, chain));
            } else if !data.is_empty() {
                batch.value(2, data);
            }
        });
    }

    /// Adds an element that the kernel removes after `timeout`.
    pub(crate) fn add_expiring(&mut self, set: &str, key: &[u8], timeout: Duration) {
        // The kernel rounds down to ticks of up to 10 ms, and zero ticks mean no timeout.
        let millis = u64::try_from(timeout.as_millis())
            .unwrap_or(u64::MAX)
            .max(20);
        self.elements(
            set,
            NEWSETELEM,
            NLM_F_CREATE,
            [(key, &[][..])],
            |batch, _| {
                batch.attr(4, &millis.to_be_bytes());
            },
        );
    }

    pub(crate) fn delete<'e>(&mut self, set: &str, keys: impl IntoIterator<Item = &'e [u8]>) {
        let keys = keys.into_iter().map(|key| (key, &[][..]));
        self.elements(set, DELSETELEM, 0, keys, |_, _| {});
    }

    fn elements<'e>(
        &mut self,
        set: &str,
        kind: u16,
        flags: u16,
        elements: impl IntoIterator<Item = (&'e [u8], &'e [u8])>,
        data: impl Fn(&mut Batch, &[u8]),
    ) {
        let mut elements = elements.into_iter().peekable();
        while elements.peek().is_some() {
            self.message(format!("elements of {set}"), kind, flags)
                .attr_str(2, set)
                .nest(3, |b| {
                    for (key, value) in elements.by_ref().take(CHUNK) {
                        b.nest(1, |b| {
                            b.value(1, key);
                            data(b, value);
                        });
                    }
                });
        }
    }

    /// Starts a message. In every kind of message, attribute 1 names the table.
    fn message(&mut self, label: String, kind: u16, flags: u16) -> &mut Batch {
        self.empty = false;
        // Errors are always reported, except that errors at commit time are reported only with NLM_F_ACK.
        self.batch
            .message(label, kind, flags | NLM_F_ACK, &family(NFPROTO_INET, 0))
            .attr_str(1, &self.table.name)
    }
}

/// Returns a hash of a rule's expressions, which is stored as the rule's comment. The kernel returns expressions in a
/// normalized form, so rules are compared by this hash instead. A rule that another program replaced lacks the comment.
pub(super) fn signature(rule: &[Expr]) -> Vec<u8> {
    let mut batch = Batch::default();
    batch.message("", 0, 0, &[]);
    for expr in rule {
        expr.encode(&mut batch);
    }
    comment(&format!("shoal {:016x}", fnv64(&batch.bytes)))
}

/// Encodes a comment as a rule's user data (libnftnl type 0).
fn comment(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len() + 1).expect("a short comment");
    [&[0, length][..], text.as_bytes(), &[0]].concat()
}

/// Decodes the comment in a rule's user data. Returns an empty string if there is none.
fn comment_in(kept: &[u8]) -> String {
    match kept {
        [0, length, text @ ..] => {
            let text = text.get(..usize::from(*length)).unwrap_or_default();
            let text = text.strip_suffix(&[0]).unwrap_or(text);
            String::from_utf8_lossy(text).into_owned()
        }
        _ => String::new(),
    }
}
