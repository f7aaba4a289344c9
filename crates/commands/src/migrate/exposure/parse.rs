//! Parses the output of `iptables-save` and `nft --json`.

use std::ops::RangeInclusive;

use serde_json::Value;
use shoal_types::firewall::is_ban_list;

use super::rules::{Condition, Hook, Rule, Table, Test, Verdict, subnet};
use crate::{
    json::text,
    migrate::protocol::{fields, items},
};

/// The priority of destination NAT.
const DSTNAT: i64 = -100;

pub(super) fn iptables(is_ipv6: bool, saved: &str) -> Vec<Table> {
    let program = if is_ipv6 { "ip6tables" } else { "iptables" };
    let mut tables = Vec::new();
    for line in saved.lines() {
        if line.starts_with('*') {
            tables.push(Table {
                is_ipv6: Some(is_ipv6),
                ..Table::default()
            });
        }

        // Quoted text is a comment or a search string, which may look like an option.
        let plain = line.replace("\\\\", "").replace("\\\"", "");
        let words: Vec<&str> = plain
            .split('"')
            .step_by(2)
            .flat_map(str::split_whitespace)
            .collect();
        match (tables.last_mut(), words.as_slice()) {
            (Some(table), ["-A", name, options @ ..]) => {
                let chain = table.chains.entry((*name).to_owned()).or_default();
                chain
                    .rules
                    .extend(iptables_rule(format!("{program} {line}"), options));
            }
            (Some(table), [name, policy, ..]) if name.starts_with(':') && *policy != "-" => {
                let name = &name[1..];
                let chain = table.chains.entry(name.to_owned()).or_default();
                chain.hook = Hook::named(name);
                chain.drops = (*policy == "DROP").then(|| format!("{program} -P {name} DROP"));
            }
            _ => {}
        }
    }
    tables
}

fn iptables_rule(text: String, words: &[&str]) -> Option<Rule> {
    let end = words
        .iter()
        .rposition(|word| matches!(*word, "-j" | "-g"))?;
    let verdict = match *words.get(end + 1)? {
        "ACCEPT" => Verdict::Accept,
        "DROP" | "REJECT" | "TARPIT" | "NFQUEUE" => Verdict::Refuse,
        "RETURN" => Verdict::Return,
        "DNAT" => Verdict::Translate,
        chain if words[end] == "-g" => Verdict::Goto(chain.to_owned()),
        // A target such as LOG acts like an empty chain.
        chain => Verdict::Jump(chain.to_owned()),
    };

    let options = words[..end].iter().enumerate();
    let options =
        options.filter(|(_, word)| word.starts_with('-') && !matches!(**word, "-m" | "--comment"));
    let conditions = options.map(|(at, option)| Condition {
        is_negated: words[..at].ends_with(&["!"]),
        any_of: if *option == "--tcp-flags" {
            let set = if words[at + 1].contains("SYN") {
                "SYN"
            } else {
                "NONE"
            };
            vec![Test::Always(words[at + 2] == set)]
        } else {
            let values = words[at + 1].split(',');
            values
                .map(|value| iptables_test(option, value).unwrap_or(Test::Unknown))
                .collect()
        },
    });
    Some(Rule {
        text,
        conditions: conditions.collect(),
        verdict,
    })
}

fn iptables_test(option: &str, value: &str) -> Option<Test> {
    Some(match option {
        "-p" => protocol(value),
        "--dport" | "--dports" | "--ports" => Test::Port(ports(value)?),
        "--ctorigdstport" => Test::OriginalPort(ports(value)?),
        "-s" => Test::Source(subnet(value)?),
        "-d" => Test::Destination(subnet(value)?),
        "-i" => Test::Incoming(value.to_owned()),
        "-o" => Test::Outgoing(value.to_owned()),
        "--ctstate" | "--state" => Test::state(value),
        "--ctdir" => Test::Always(value == "ORIGINAL"),
        "--dst-type" => Test::Always(value == "LOCAL"),
        "--match-set" => is_ban_list(value).then_some(Test::Always(false))?,
        // Fragments, routing headers and forged sources.
        "-f" | "--rt-type" | "--invert" => Test::Always(false),
        _ => return None,
    })
}

fn protocol(name: &str) -> Test {
    let name = match name {
        "6" => "tcp",
        "17" => "udp",
        "132" => "sctp",
        name => name,
    };
    Test::Protocol(name.to_owned())
}

fn ports(text: &str) -> Option<RangeInclusive<u32>> {
    let (first, last) = text.split_once(':').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

/// Parses the listing of one table.
pub(super) fn nftables(listing: &Value) -> Table {
    let mut table = Table::default();
    for (kind, object) in items(&listing["nftables"]).iter().flat_map(fields) {
        let [family, owner, name, chain] =
            ["/family", "/table", "/name", "/chain"].map(|field| text(object, field));
        match kind.as_str() {
            "table" => {
                table.is_ipv6 = (family != "inet").then_some(family == "ip6");
                table.is_dockers = name == "docker-bridges";
            }
            "chain" => {
                let chain = table.chains.entry(name.to_owned()).or_default();
                chain.hook = Hook::named(text(object, "/hook"));
                chain.is_late = object["prio"].as_i64() > Some(DSTNAT);
                chain.drops = (object["policy"] == "drop")
                    .then(|| format!("the policy of nftables chain {family} {owner} {name}"));
            }
            "rule" => {
                let place = format!(
                    "handle {} in nftables chain {family} {owner} {chain}",
                    object["handle"]
                );
                let chain = table.chains.entry(chain.to_owned()).or_default();
                chain
                    .rules
                    .extend(nft_rules(&place, items(&object["expr"])));
            }
            _ => {}
        }
    }
    table
}

/// A verdict map becomes one rule for each of its elements.
fn nft_rules(place: &str, statements: &[Value]) -> Vec<Rule> {
    let rule = |conditions, verdict| Rule {
        text: place.to_owned(),
        conditions,
        verdict,
    };
    let (mut conditions, mut rules) = (Vec::new(), Vec::new());
    for (kind, body) in statements.iter().flat_map(fields) {
        match (kind.as_str(), body["data"]["set"].as_array()) {
            ("counter" | "log", _) => {}
            ("match", _) => {
                conditions.extend(nft_match(&body["left"], text(body, "/op"), &body["right"]));
            }
            ("vmap", Some(elements)) => {
                for element in elements {
                    let all = [
                        conditions.clone(),
                        nft_match(&body["key"], "==", &element[0]),
                    ]
                    .concat();
                    let verdict =
                        fields(&element[1]).find_map(|(kind, body)| nft_verdict(kind, body));
                    rules.extend(verdict.map(|verdict| rule(all, verdict)));
                }
            }
            _ => match nft_verdict(kind, body) {
                Some(verdict) => rules.push(rule(conditions.clone(), verdict)),
                None => conditions.push(only(Test::Unknown)),
            },
        }
    }
    rules
}

fn nft_verdict(kind: &str, body: &Value) -> Option<Verdict> {
    Some(match kind {
        "accept" => Verdict::Accept,
        // A program or a named map may refuse any packet.
        "drop" | "reject" | "queue" | "vmap" => Verdict::Refuse,
        "return" => Verdict::Return,
        "dnat" => Verdict::Translate,
        "jump" => Verdict::Jump(text(body, "/target").to_owned()),
        "goto" => Verdict::Goto(text(body, "/target").to_owned()),
        _ => return None,
    })
}

fn nft_match(left: &Value, operator: &str, right: &Value) -> Vec<Condition> {
    let header = match text(left, "/payload/protocol") {
        "" | "th" | "ether" | "vlan" => Test::Always(true),
        version @ ("ip" | "ip6") => Test::Ipv6(version == "ip6"),
        name => protocol(name),
    };

    let list = right.get("set").unwrap_or(right).as_array();
    let values = list.map_or_else(|| std::slice::from_ref(right), Vec::as_slice);
    let tests = values.iter().map(|value| {
        let test = nft_test(left, value).filter(|_| matches!(operator, "==" | "!=" | "in"));
        test.unwrap_or(Test::Unknown)
    });
    vec![
        only(header),
        Condition {
            is_negated: operator == "!=",
            any_of: tests.collect(),
        },
    ]
}

fn nft_test(left: &Value, right: &Value) -> Option<Test> {
    let value = if let [first, last] = items(&right["range"]) {
        format!("{first}:{last}")
    } else if let Some(prefix) = right.get("prefix") {
        format!("{}/{}", text(prefix, "/addr"), prefix["len"])
    } else if right.is_object() || text(right, "").starts_with('@') {
        return None;
    } else {
        right
            .as_str()
            .map_or_else(|| right.to_string(), str::to_owned)
    };

    let (kind, operand) = fields(left).next()?;
    let field = ["field", "key", "result"]
        .iter()
        .find_map(|name| operand[*name].as_str())?;
    let option = match (kind.as_str(), field) {
        ("payload", "protocol" | "nexthdr") | ("meta", "l4proto") => "-p",
        ("payload", "dport") => "--dport",
        ("payload", "saddr") => "-s",
        ("payload", "daddr") => "-d",
        ("meta", "iif" | "iifname") => "-i",
        ("meta", "oif" | "oifname") => "-o",
        ("ct", "state" | "status") => "--ctstate",
        ("ct", "proto-dst") if operand["dir"] == "original" => "--ctorigdstport",
        ("meta", "nfproto") => return Some(Test::Ipv6(value == "ipv6")),
        // The host has a route to a real client.
        ("fib", "oif" | "check") => return right.as_bool().map(Test::Always),
        _ => return None,
    };
    iptables_test(option, &value)
}

fn only(test: Test) -> Condition {
    Condition {
        is_negated: false,
        any_of: vec![test],
    }
}
