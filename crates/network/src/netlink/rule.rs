//! Policy routing rules (`linux/fib_rules.h`).

use std::net::IpAddr;

use libc::{RTM_DELRULE, RTM_GETRULE, RTM_NEWRULE};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::{
    AddressFamily::{self, Inet, Inet6},
    rule::{
        RuleAction,
        RuleAttribute::{FwMark, FwMask, IifName, Priority, Protocol, Source, Table},
        RuleHeader,
    },
};

use super::{Batch, KernelError, Received, Socket, ip::width, route::RTPROT_SHOAL};

const FRA_IIFNAME: u16 = 3;
const FRA_PRIORITY: u16 = 6;
const FRA_FWMARK: u16 = 10;
const FRA_TABLE: u16 = 15;
const FRA_FWMASK: u16 = 16;
const FRA_PROTOCOL: u16 = 21;

/// A rule that sends matching packets to `table`. Priority 0 is evaluated first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rule {
    /// Whether the rule matches IPv6 instead of IPv4.
    pub(crate) is_v6: bool,
    pub(crate) priority: u32,
    pub(crate) from: Option<String>,
    pub(crate) mark: Option<u32>,
    pub(crate) table: u32,
}

impl Batch {
    pub(crate) fn add_rule(&mut self, rule: &Rule) {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        self.rule(format!("rule {rule:?}"), RTM_NEWRULE, flags, rule);
    }

    pub(crate) fn delete_rule(&mut self, rule: &Rule) {
        self.rule(format!("delete {rule:?}"), RTM_DELRULE, 0, rule);
    }

    fn rule(&mut self, label: String, kind: u16, flags: u16, rule: &Rule) {
        let family = if rule.is_v6 { Inet6 } else { Inet };
        self.request(label, kind, flags, header(family, 0))
            .put([Priority(rule.priority), Table(rule.table)]);
        if kind == RTM_NEWRULE {
            self.put([Protocol(RTPROT_SHOAL)]);
        }
        if let Some(from) = &rule.from {
            self.put([IifName(from.clone())]);
        }
        if let Some(mark) = rule.mark {
            self.put([FwMark(mark), FwMask(u32::MAX)]);
        }
    }

    /// Adds a rule that sends packets from `addr` to `table`.
    pub(crate) fn add_source_rule(&mut self, addr: IpAddr, table: u32) {
        let flags = NLM_F_CREATE | NLM_F_EXCL;
        self.source_rule(RTM_NEWRULE, flags, addr, table);
    }

    pub(crate) fn delete_source_rule(&mut self, addr: IpAddr, table: u32) {
        self.source_rule(RTM_DELRULE, 0, addr, table);
    }

    fn source_rule(&mut self, kind: u16, flags: u16, addr: IpAddr, table: u32) {
        let label = format!("rule for packets from {addr}");
        self.request(label, kind, flags, header(addr.into(), width(addr)))
            .put([Source(addr), Priority(table), Table(table)]);
    }
}

impl Socket {
    /// Returns the rules that Shoal created.
    pub(crate) fn rules(&mut self) -> Result<Vec<Rule>, KernelError> {
        let answers = self.dump("list of rules", RTM_GETRULE, &[0; 12])?;
        Ok(answers.iter().filter_map(parse).collect())
    }
}

fn header(family: AddressFamily, source_prefix: u8) -> RuleHeader {
    let mut header = RuleHeader::default();
    header.family = family;
    header.src_len = source_prefix;
    header.action = RuleAction::ToTable;
    header
}

fn parse(answer: &Received) -> Option<Rule> {
    let header = RuleHeader::parse(&answer.payload).ok()?;
    let attrs = answer.attrs(12);
    (attrs.array(FRA_PROTOCOL) == Some([RTPROT_SHOAL.into()])).then(|| Rule {
        is_v6: header.family == Inet6,
        priority: attrs.u32(FRA_PRIORITY).unwrap_or(0),
        from: attrs.text(FRA_IIFNAME).map(str::to_owned),
        // A mark of 0 is not shown, only its mask is.
        mark: attrs
            .u32(FRA_FWMASK)
            .map(|_| attrs.u32(FRA_FWMARK).unwrap_or(0)),
        table: attrs.u32(FRA_TABLE).unwrap_or_else(|| header.table.into()),
    })
}
