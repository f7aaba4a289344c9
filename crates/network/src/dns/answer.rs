//! Decides whether to answer a DNS query from the zones or to forward it. Pure, except for shuffling the addresses.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{A, AAAA, PTR},
    },
};
use rand::seq::SliceRandom;

use super::zone::{Client, Zone, meaning};

/// The TTL of answers, in seconds. It is short because task addresses change, and a query takes only microseconds.
const TTL: u32 = 5;
/// The maximum size of a UDP response without EDNS (RFC 1035 section 2.3.4), and with it.
const PLAIN_UDP: u16 = 512;
const LARGEST_UDP: u16 = 4096;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Answer {
    /// Send this response.
    Message(Vec<u8>),
    /// Forward the query, because none of the client's networks has the name.
    Forward,
    /// Send no response.
    Nothing,
}

/// Answers `question`. `datagram` is true if the query arrived over UDP.
pub(super) fn answer(
    question: &[u8],
    client: &Client,
    zones: &[Arc<Zone>],
    datagram: bool,
) -> Answer {
    let Ok(message) = Message::from_vec(question) else {
        return malformed(question);
    };
    if message.metadata.message_type != MessageType::Query {
        return Answer::Nothing;
    }
    if message.edns.as_ref().is_some_and(|edns| edns.version() > 0) {
        return finish(&message, ResponseCode::BADVERS, Vec::new(), datagram);
    }
    let [query] = &message.queries[..] else {
        return finish(&message, ResponseCode::FormErr, Vec::new(), datagram);
    };
    if message.metadata.op_code != OpCode::Query {
        return finish(&message, ResponseCode::NotImp, Vec::new(), datagram);
    }
    match look_up(query, client, zones) {
        Some((code, records)) => finish(&message, code, records, datagram),
        // The container's own servers may be on an internal network.
        None if client.upstreams.is_some() => Answer::Forward,
        None if zones.iter().any(|zone| zone.settings.forwards) => Answer::Forward,
        // The client has only internal networks, so its queries must not leave the node.
        None => finish(&message, ResponseCode::NXDomain, Vec::new(), datagram),
    }
}

/// Returns the error response for a query that no upstream server answered.
pub(super) fn failure(question: &[u8]) -> Option<Vec<u8>> {
    let message = Message::from_vec(question).ok()?;
    match finish(&message, ResponseCode::ServFail, Vec::new(), false) {
        Answer::Message(bytes) => Some(bytes),
        _ => None,
    }
}

fn look_up(
    query: &Query,
    client: &Client,
    zones: &[Arc<Zone>],
) -> Option<(ResponseCode, Vec<Record>)> {
    if query.query_class() != DNSClass::IN {
        return None;
    }
    let name = query.name();
    let text = name.to_ascii().trim_end_matches('.').to_ascii_lowercase();
    if let Some(addr) = reverse(&text) {
        let (known, network) = zones.iter().find_map(|zone| {
            let known = match addr {
                IpAddr::V4(addr) => zone.name(addr),
                IpAddr::V6(addr) => zone.name6(addr),
            };
            Some((known?, &zone.settings.name))
        })?;
        // The network's name is omitted if it is not valid in DNS.
        let names = [format!("{known}.{network}."), format!("{known}.")];
        let target = names.iter().find_map(|name| Name::from_ascii(name).ok());
        let target = target.filter(|_| !known.is_empty());
        let is_asked = matches!(query.query_type(), RecordType::PTR | RecordType::ANY);
        return Some(match target {
            None => (ResponseCode::NXDomain, Vec::new()),
            Some(_) if !is_asked => (ResponseCode::NoError, Vec::new()),
            Some(target) => {
                let record = Record::from_rdata(name.clone(), TTL, RData::PTR(PTR(target)));
                (ResponseCode::NoError, vec![record])
            }
        });
    }
    let meaning = meaning(client, zones, &text)?;
    // A name without records of the requested type still exists, so the code is NOERROR.
    let is_asked = |kind| [kind, RecordType::ANY].contains(&query.query_type());
    let v4 = meaning.addrs.iter().map(|addr| RData::A(A(*addr)));
    let v6 = meaning.v6().map(|addr| RData::AAAA(AAAA(addr)));
    let v4 = v4.filter(|_| is_asked(RecordType::A));
    let v6 = v6.filter(|_| is_asked(RecordType::AAAA));
    let mut addrs: Vec<RData> = v4.chain(v6).collect();
    addrs.shuffle(&mut rand::rng());
    let record = |addr| Record::from_rdata(name.clone(), TTL, addr);
    Some((
        ResponseCode::NoError,
        addrs.into_iter().map(record).collect(),
    ))
}

/// Parses a reverse lookup name under `in-addr.arpa` or `ip6.arpa` (RFC 3596).
fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(digits) = name.strip_suffix(".ip6.arpa") {
        let digit = |text: &str| {
            u128::from_str_radix(text, 16)
                .ok()
                .filter(|_| text.len() == 1)
        };
        let digits: Option<Vec<u128>> = digits.rsplit('.').map(digit).collect();
        let digits = digits.filter(|digits| digits.len() == 32)?;
        let bits = digits.into_iter().fold(0, |bits, digit| bits << 4 | digit);
        return Some(Ipv6Addr::from(bits).into());
    }
    let mut parts = name
        .strip_suffix(".in-addr.arpa")?
        .split('.')
        .map(str::parse::<u8>);
    let mut next = || parts.next()?.ok();
    let (d, c, b, a) = (next()?, next()?, next()?, next()?);
    let addr = Ipv4Addr::new(a, b, c, d);
    parts.next().is_none().then_some(addr.into())
}

fn finish(question: &Message, code: ResponseCode, records: Vec<Record>, datagram: bool) -> Answer {
    let mut message = Message::response(question.metadata.id, question.metadata.op_code);
    message.metadata.recursion_desired = question.metadata.recursion_desired;
    message.metadata.recursion_available = true;
    message.metadata.response_code = code;
    message.queries.clone_from(&question.queries);
    message.answers = records;
    let mut room = usize::from(u16::MAX);
    if datagram {
        room = PLAIN_UDP.into();
    }
    if let Some(edns) = &question.edns {
        let mut ours = hickory_proto::op::Edns::new();
        ours.set_max_payload(LARGEST_UDP);
        message.edns = Some(ours);
        if datagram {
            room = edns.max_payload().clamp(PLAIN_UDP, LARGEST_UDP).into();
        }
    }
    loop {
        match message.to_vec() {
            Ok(bytes) if bytes.len() <= room => return Answer::Message(bytes),
            _ if message.answers.is_empty() => return Answer::Nothing,
            _ => {
                // A UDP client retries over TCP. A TCP client gets as many records as fit.
                message.metadata.truncation = true;
                message.answers.truncate(message.answers.len() / 2);
            }
        }
    }
}

/// Returns FORMERR if the message has a readable query header.
fn malformed(question: &[u8]) -> Answer {
    match question {
        [a, b, flags, _, ..] if question.len() >= 12 && flags & 0x80 == 0 => {
            let id = u16::from_be_bytes([*a, *b]);
            let message = Message::error_msg(id, OpCode::Query, ResponseCode::FormErr);
            message.to_vec().map_or(Answer::Nothing, Answer::Message)
        }
        _ => Answer::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::subnet6::{Addresses6, Subnet6};

    fn zone(internal: bool, names: &[(&str, &[[u8; 4]])]) -> Arc<Zone> {
        let names = names.iter().map(|(name, addrs)| {
            let addrs = addrs.iter().copied().map(Ipv4Addr::from).collect();
            ((*name).to_owned(), addrs)
        });
        let mut zone = Zone::for_test("Back.end", names.collect());
        zone.settings.forwards = !internal;
        Arc::new(zone)
    }

    fn ask(name: &str, kind: RecordType, zones: &[Arc<Zone>]) -> Option<Message> {
        let mut message = Message::query();
        message.metadata.id = 7;
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
        match answer(&message.to_vec().unwrap(), &Client::default(), zones, true) {
            Answer::Message(bytes) => Some(Message::from_vec(&bytes).unwrap()),
            _ => None,
        }
    }

    #[test]
    fn a_dns_name_is_resolved_in_the_first_matching_network() {
        let zones = [
            zone(false, &[("web", &[[10, 0, 1, 2]])]),
            zone(false, &[("web", &[[10, 0, 2, 2]])]),
        ];
        let message = ask("WeB.", RecordType::A, &zones).unwrap();
        assert_eq!(message.answers.len(), 1);
        assert_eq!(
            message.answers[0].data,
            RData::A(A(Ipv4Addr::new(10, 0, 1, 2)))
        );
        assert_eq!(message.queries[0].name().to_ascii(), "WeB.");
    }

    #[test]
    fn a_dns_name_can_have_the_network_name_as_a_suffix() {
        let zones = [zone(
            false,
            &[
                ("web", &[[10, 0, 1, 2]]),
                ("web.back.end", &[[10, 0, 1, 3]]),
            ],
        )];
        for (name, addr) in [
            ("web.back.end.", Some([10, 0, 1, 3])),
            ("WEB.BACK.END.back.end.", Some([10, 0, 1, 3])),
            ("web.end.", None),
            ("back.end.", None),
            (".back.end.", None),
        ] {
            let Ok(asked) = Name::from_ascii(name) else {
                continue;
            };
            let message = ask(&asked.to_ascii(), RecordType::A, &zones);
            let found = message.map(|message| message.answers[0].data.clone());
            assert_eq!(found, addr.map(|addr| RData::A(A(addr.into()))), "{name}");
        }
    }

    #[test]
    fn an_aaaa_query_for_an_ipv4_only_name_returns_an_empty_answer() {
        let zones = [zone(false, &[("web", &[[10, 0, 1, 2]])])];
        let message = ask("web.", RecordType::AAAA, &zones).unwrap();
        assert_eq!(message.metadata.response_code, ResponseCode::NoError);
        assert!(message.answers.is_empty());
    }

    #[test]
    fn forward_and_reverse_dns_lookups_work_in_a_dual_stack_network() {
        let known = zone(
            false,
            &[
                ("web", &[[10, 0, 1, 2], [10, 0, 1, 3]]),
                ("one", &[[10, 0, 1, 2]]),
            ],
        );
        let addr = |text: &str| text.parse::<Ipv6Addr>().unwrap();
        let mut dual = Arc::unwrap_or_clone(known);
        dual.settings.subnet6 = Some(Subnet6 {
            subnet: "fd00:1::/64".parse().unwrap(),
            gateway: addr("fd00:1::1"),
            host_access: false,
            addrs: Addresses6::Listed([([10, 0, 1, 2].into(), addr("fd00:1::9"))].into()),
        });
        // Another network has the same IPv4 addresses.
        let zones = [zone(false, &[("other", &[[10, 0, 1, 2]])]), Arc::new(dual)];
        let answers = |name, kind| {
            let message = ask(name, kind, &zones).unwrap();
            let mut found: Vec<_> = message.answers.iter().map(|a| a.data.to_string()).collect();
            found.sort();
            found
        };
        assert_eq!(answers("web.", RecordType::AAAA), ["fd00:1::9"]);
        assert_eq!(answers("web.", RecordType::A), ["10.0.1.2", "10.0.1.3"]);
        assert_eq!(answers("one.", RecordType::ANY), ["10.0.1.2", "fd00:1::9"]);
        assert!(answers("other.", RecordType::AAAA).is_empty());
        let reverse = |last| format!("{last}.{}1.0.0.0.0.0.d.f.ip6.arpa.", "0.".repeat(23));
        assert_eq!(answers(&reverse(9), RecordType::PTR), ["one.Back.end."]);
        let unknown = ask(&reverse(8), RecordType::PTR, &zones).unwrap();
        assert_eq!(unknown.metadata.response_code, ResponseCode::NXDomain);
    }

    #[test]
    fn a_reverse_lookup_returns_the_task_name_rather_than_the_service_name() {
        let zones = [zone(
            false,
            &[
                ("web", &[[10, 0, 1, 2], [10, 0, 1, 3]]),
                ("web.1.x", &[[10, 0, 1, 2]]),
            ],
        )];
        let message = ask("2.1.0.10.in-addr.arpa.", RecordType::PTR, &zones).unwrap();
        assert_eq!(message.answers[0].data.to_string(), "web.1.x.Back.end.");
        assert!(ask("2.1.0.10.x.in-addr.arpa.", RecordType::PTR, &zones).is_none());
        let unknown = ask("9.1.0.10.in-addr.arpa.", RecordType::PTR, &zones).unwrap();
        assert_eq!(unknown.metadata.response_code, ResponseCode::NXDomain);
        assert!(
            ask("8.8.8.8.in-addr.arpa.", RecordType::PTR, &zones).is_none(),
            "forwarded"
        );
    }

    #[test]
    fn a_container_with_only_internal_networks_cannot_resolve_external_names() {
        let message = ask("example.com.", RecordType::A, &[zone(true, &[])]).unwrap();
        assert_eq!(message.metadata.response_code, ResponseCode::NXDomain);
        assert!(
            ask(
                "example.com.",
                RecordType::A,
                &[zone(true, &[]), zone(false, &[])]
            )
            .is_none()
        );
    }

    #[test]
    fn long_udp_answers_are_truncated_and_flagged() {
        let addrs: Vec<[u8; 4]> = (1..=200).map(|n| [10, 0, 1, n]).collect();
        let zones = [zone(false, &[("tasks.web", &addrs)])];
        let message = ask("tasks.web.", RecordType::A, &zones).unwrap();
        assert!(message.metadata.truncation && !message.answers.is_empty());
        assert!(message.to_vec().unwrap().len() <= 512);
    }

    #[test]
    fn an_unsupported_edns_version_gets_badvers() {
        let mut message = Message::query();
        message.add_query(Query::query(
            Name::from_ascii("web.").unwrap(),
            RecordType::A,
        ));
        let mut edns = hickory_proto::op::Edns::new();
        edns.set_version(1);
        message.edns = Some(edns);
        let question = message.to_vec().unwrap();
        let zones = [zone(false, &[("web", &[[10, 0, 1, 2]])])];
        let Answer::Message(bytes) = answer(&question, &Client::default(), &zones, true) else {
            panic!("no answer");
        };
        let message = Message::from_vec(&bytes).unwrap();
        // Compare the number, because 16 means both BADVERS and BADSIG.
        assert_eq!(u16::from(message.metadata.response_code), 16);
        assert_eq!(message.edns.unwrap().version(), 0);
        assert!(message.answers.is_empty());
    }

    #[test]
    fn malformed_queries_are_dropped_or_get_a_format_error() {
        let client = Client::default();
        assert_eq!(answer(&[1, 2, 3], &client, &[], true), Answer::Nothing);
        let Answer::Message(bytes) = answer(
            &[0, 9, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 99],
            &client,
            &[],
            true,
        ) else {
            panic!("no answer");
        };
        let message = Message::from_vec(&bytes).unwrap();
        assert_eq!(
            (message.metadata.id, message.metadata.response_code),
            (9, ResponseCode::FormErr)
        );
        let mut response = Message::response(1, OpCode::Query);
        response.add_query(Query::query(Name::root(), RecordType::A));
        assert_eq!(
            answer(&response.to_vec().unwrap(), &client, &[], true),
            Answer::Nothing
        );
    }
}
