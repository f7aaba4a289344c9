//! Reads the host's addresses and firewall rules, and the ports of containers in its network.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    net::IpAddr,
    path::PathBuf,
    process::Command,
};

use crate::{
    json::text,
    migrate::{
        exposure::{Firewall, Listener, bridge_of},
        protocol::Survey,
    },
};

pub(super) fn read(survey: &Survey) -> Firewall {
    let mut firewall = Firewall {
        addresses: addresses(survey),
        has_shoal: fs::exists("/run/shoal/shoal.sock").unwrap_or(false),
        listeners: listeners(survey),
        ..Firewall::default()
    };
    let needs_nft = text(&survey.info, "/FirewallBackend/Driver").starts_with("nftables");
    firewall.error = read_rules(&mut firewall, needs_nft).err();
    firewall
}

fn read_rules(firewall: &mut Firewall, mut needs_nft: bool) -> Result<(), String> {
    let mut read = BTreeSet::new();
    let mut families = vec!["inet"];
    for (family, is_ipv6) in [("ip", false), ("ip6", true)] {
        if firewall
            .addresses
            .iter()
            .all(|(_, address)| address.is_ipv6() != is_ipv6)
        {
            continue;
        }
        families.push(family);

        // Both backends filter at once. Before iptables 1.8, the legacy one had the plain name.
        let [modern, legacy, plain] =
            ["-nft", "-legacy", ""].map(|kind| format!("{family}tables{kind}-save"));
        if fs::read(format!("/proc/net/{family}_tables_names")).is_ok_and(|names| !names.is_empty())
        {
            let has_backends = find(&legacy).is_some() || find(&modern).is_some();
            firewall.iptables.push((
                is_ipv6,
                run(if has_backends { &legacy } else { &plain }, &[])?,
            ));
        }
        if find(&modern).is_some() {
            let saved = run(&modern, &[]);
            let is_complete =
                |saved: &String| !saved.lines().any(|line| line.starts_with("# Table"));
            needs_nft |= !saved.as_ref().is_ok_and(is_complete);

            let saved = saved.unwrap_or_default();
            let names = saved.lines().filter_map(|line| line.strip_prefix('*'));
            read.extend(names.map(|name| format!("table {family} {name}")));
            firewall.iptables.push((is_ipv6, saved));
        }
    }
    if !needs_nft && !firewall.iptables.is_empty() && find("nft").is_none() {
        return Ok(());
    }

    for line in run("nft", &["list", "tables"])?.lines() {
        if let ["table", family, name] = line.split(' ').collect::<Vec<_>>()[..]
            && families.contains(&family)
            && !name.starts_with("shoal-")
            && !read.contains(line)
        {
            let listing = run("nft", &["--json", "--terse", "list", "table", family, name])?;
            let listing =
                serde_json::from_str(&listing).map_err(|_| format!("nft cannot list {line}"))?;
            firewall.nftables.push(listing);
        }
    }
    Ok(())
}

fn find(program: &str) -> Option<PathBuf> {
    let path = env::var("PATH").unwrap_or_default() + ":/usr/local/sbin:/usr/sbin:/sbin";
    env::split_paths(&path)
        .map(|directory| directory.join(program))
        .find(|file| file.is_absolute() && file.exists())
}

fn run(program: &str, args: &[&str]) -> Result<String, String> {
    let file = find(program).ok_or_else(|| format!("{program} is not installed"))?;
    match Command::new(file).args(args).output() {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        Ok(output) => Err(format!("{program} ended with {}", output.status)),
        Err(error) => Err(format!("{program}: {error}")),
    }
}

/// Omits the interfaces that lead to containers or virtual machines, such as Shoal's uplinks.
fn addresses(survey: &Survey) -> Vec<(String, IpAddr)> {
    let bridges: Vec<String> = survey.networks.iter().filter_map(bridge_of).collect();
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let external = all.filter_map(|entry| {
        let (name, address) = (
            entry.interface_name.split(':').next()?.to_owned(),
            entry.address?,
        );
        let address: IpAddr = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) if !v4.ip().is_link_local() => v4.ip().into(),
            (_, Some(v6)) if !v6.ip().is_unicast_link_local() => v6.ip().into(),
            _ => return None,
        };
        let is_uplink = name.starts_with('s') && name.rfind('u') > Some(4);
        let is_internal = ["lo", "docker", "virbr", "lxcbr", "lxdbr"]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        (!is_uplink && !is_internal && !bridges.contains(&name)).then_some((name, address))
    });
    external.collect()
}

fn listeners(survey: &Survey) -> BTreeMap<String, BTreeSet<Listener>> {
    let mut sockets = BTreeMap::new();
    for table in ["tcp", "tcp6", "udp", "udp6"] {
        let lines = fs::read_to_string(format!("/proc/net/{table}")).unwrap_or_default();
        sockets.extend(lines.lines().filter_map(|line| listener(&table[..3], line)));
    }

    let own = fs::read_link("/proc/self/ns/net").ok();
    let processes = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    for process in processes.filter(|process| fs::read_link(process.join("ns/net")).ok() == own) {
        let cgroups = fs::read_to_string(process.join("cgroup")).unwrap_or_default();
        let mut ids = survey
            .containers
            .iter()
            .map(|container| text(container, "/Id"));
        if let Some(id) = ids.find(|id| cgroups.contains(*id)) {
            let files = fs::read_dir(process.join("fd"))
                .into_iter()
                .flatten()
                .flatten();
            let held = files.filter_map(|file| sockets.get(&fs::read_link(file.path()).ok()?));
            found
                .entry(id.to_owned())
                .or_default()
                .extend(held.cloned());
        }
    }
    found
}

/// Parses a line of `/proc/net/tcp`. The path is the link target of the socket's descriptors.
fn listener(protocol: &str, line: &str) -> Option<(PathBuf, Listener)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (address, port) = words.get(1)?.split_once(':')?;
    let mut bytes = hex::decode(address).ok()?;
    if cfg!(target_endian = "little") {
        bytes.chunks_mut(4).for_each(<[u8]>::reverse);
    }

    let address = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(v6) => IpAddr::from(<[u8; 16]>::try_from(v6).ok()?).to_canonical(),
    };
    let listener = Listener {
        protocol: protocol.to_owned(),
        address,
        port: u32::from_str_radix(port, 16).ok()?,
    };
    let link = format!("socket:[{}]", words.get(9)?);
    words[2].ends_with(":0000").then(|| (link.into(), listener))
}
