//! Generates a container's `/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf`.

use std::{
    fmt::Write,
    net::{IpAddr, Ipv4Addr},
};

use shoal_runtime::EtcFiles;
use shoal_types::spec::DnsConfig;

use super::context::{NodeContext, RunContext};
use crate::blueprint::{Blueprint, NetworkMode};

/// The embedded DNS server, which the `network` crate runs.
const DNS_SERVER: &str = "127.0.0.11";

/// Returns the container's hostname. The default is its short id, or the node's hostname on the host network.
pub fn hostname(blueprint: &Blueprint, node: &str) -> String {
    let own = &blueprint.spec.hostname;
    match blueprint.network {
        _ if !own.is_empty() => own.clone(),
        NetworkMode::Host => node.to_owned(),
        _ => blueprint.id.short().to_owned(),
    }
}

/// Generates the container's `/etc` files.
pub(super) fn etc(blueprint: &Blueprint, run: &RunContext, node: &NodeContext) -> EtcFiles {
    let (spec, hostname) = (&blueprint.spec, hostname(blueprint, &node.hostname));
    let is_on_host = blueprint.network == NetworkMode::Host;
    let loopback = is_on_host.then_some(Ipv4Addr::LOCALHOST);
    let gateway = run.gateway.or(loopback);
    let lines = spec.hosts.iter();
    let extra: Vec<String> = lines.filter_map(|line| resolved(line, gateway)).collect();
    let hosts = if is_on_host && extra.is_empty() {
        node.files.hosts.clone()
    } else {
        hosts(&own_names(blueprint, &hostname), &run.addresses, &extra)
    };
    let resolv_conf = if is_on_host {
        nodes_resolv_conf(&spec.dns, &node.files.resolv_conf)
    } else {
        resolv_conf(&spec.dns, &node.search)
    };
    EtcFiles {
        hostname: format!("{hostname}\n").into_bytes(),
        hosts: hosts.into_bytes(),
        resolv_conf: resolv_conf.into_bytes(),
    }
}

/// Returns the names for the container's own addresses in its hosts file: the full name, then its first label.
pub(crate) fn own_names(blueprint: &Blueprint, hostname: &str) -> String {
    let full = match blueprint.host.domainname.as_str() {
        "" => hostname.to_owned(),
        domain => format!("{hostname}.{domain}"),
    };
    match full.split_once('.') {
        Some((first, _)) => format!("{full} {first}"),
        None => full,
    }
}

/// Replaces `host-gateway` in a hosts line with the gateway's address. Returns `None` if there is no route to the host.
fn resolved(line: &str, gateway: Option<Ipv4Addr>) -> Option<String> {
    match line.strip_prefix("host-gateway ") {
        Some(names) => gateway.map(|gateway| format!("{gateway} {names}")),
        None => Some(line.to_owned()),
    }
}

/// Generates `/etc/hosts` in Docker's format.
fn hosts(hostname: &str, addresses: &[IpAddr], extra: &[String]) -> String {
    let mut text = "127.0.0.1\tlocalhost\n\
                    ::1\tlocalhost ip6-localhost ip6-loopback\n\
                    fe00::\tip6-localnet\n\
                    ff00::\tip6-mcastprefix\n\
                    ff02::1\tip6-allnodes\n\
                    ff02::2\tip6-allrouters\n"
        .to_owned();
    for line in extra {
        let _ = writeln!(text, "{}", line.replacen(' ', "\t", 1));
    }
    for address in addresses {
        let _ = writeln!(text, "{address}\t{hostname}");
    }
    text
}

/// Returns the node's `resolv.conf` with the container's DNS settings applied.
fn nodes_resolv_conf(dns: &DnsConfig, node: &str) -> String {
    let search = dns.search.iter().filter(|domain| *domain != ".");
    let search: Vec<&str> = search.map(String::as_str).collect();
    let is_given = |line: &str| match line.split_whitespace().next() {
        Some("nameserver") => !dns.nameservers.is_empty(),
        Some("search" | "domain") => !dns.search.is_empty(),
        Some("options") => !dns.options.is_empty(),
        _ => false,
    };
    let kept = node.lines().filter(|line| !is_given(line));
    let mut text: String = kept.flat_map(|line| [line, "\n"]).collect();
    for server in &dns.nameservers {
        let _ = writeln!(text, "nameserver {server}");
    }
    if !search.is_empty() {
        let _ = writeln!(text, "search {}", search.join(" "));
    }
    if !dns.options.is_empty() {
        let _ = writeln!(text, "options {}", dns.options.join(" "));
    }
    text
}

/// The file always names the embedded server, which forwards to the container's name servers.
fn resolv_conf(dns: &DnsConfig, node_search: &[String]) -> String {
    let search = if dns.search.is_empty() {
        node_search
    } else {
        &dns.search
    };
    let mut text = format!("nameserver {DNS_SERVER}\n");
    if !search.is_empty() && search != [".".to_owned()] {
        let _ = writeln!(text, "search {}", search.join(" "));
    }
    let mut options = dns.options.clone();
    if !options.iter().any(|option| option.starts_with("ndots:")) {
        options.push("ndots:0".to_owned());
    }
    let _ = writeln!(text, "options {}", options.join(" "));
    text
}
