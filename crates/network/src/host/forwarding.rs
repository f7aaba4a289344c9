//! Manages IP forwarding on the host, and reports settings that block it.

use std::{
    fmt::Write as _,
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use super::Host;
use crate::{
    config::NetworkConfig,
    ipv6,
    netlink::{KernelError, nft},
    sys,
    tables::{
        Content,
        host::{STRANGERS, STRANGERS6},
    },
};

pub(super) const FORWARDING: &str = "ipv4/ip_forward";
const FORWARDING6: &str = "ipv6/conf/all/forwarding";

impl Host {
    /// Enables forwarding and records the previous settings. Returns whether any were off. In that case, forwarding is now
    /// on for all interfaces, but Shoal's table blocks it between the interfaces that already existed.
    pub(crate) fn enable_forwarding(&mut self) -> Result<bool, KernelError> {
        let is_off = |name| sys::sysctl(name).is_ok_and(|is| is != "1");
        let v4 = is_off(FORWARDING).then_some(STRANGERS);
        let v6 = (ipv6::host_has_ipv6() && is_off(FORWARDING6)).then_some(STRANGERS6);
        let sets: Vec<_> = v4.into_iter().chain(v6).collect();
        if sets.is_empty() {
            return Ok(false);
        }
        self.keep_apart(&sets)?;
        let marker = self.config.forwarding_marker();
        (|| {
            let mut changed = fs::read_to_string(&marker).unwrap_or_default();
            let mut change = |name: &str, to: &str| {
                let is = sys::sysctl(name)?;
                if is == to {
                    return Ok(());
                }
                let _ = writeln!(changed, "{name} {is}");
                write_marker(&marker, &changed)?;
                sys::set_sysctl(name, to)
            };
            change(FORWARDING, "1")?;
            if ipv6::host_has_ipv6() {
                // With forwarding on, the kernel ignores router advertisements unless `accept_ra` is 2.
                for name in listening_to_routers() {
                    change(&name, "2")?;
                }
                change(FORWARDING6, "1")?;
            }
            Ok(true)
        })()
        .map_err(|error: io::Error| KernelError::new("IP forwarding sysctls", &error))
    }

    /// Blocks forwarding between the interfaces that exist now. Only the first call has an effect, because other
    /// programs may later create interfaces that need forwarding.
    fn keep_apart(&mut self, sets: &[&str]) -> Result<(), KernelError> {
        let mut text = fs::read_to_string(self.config.forwarding_marker()).unwrap_or_default();
        let is_known = |set: &str| text.lines().any(|line| line.split(' ').next() == Some(set));
        let new: Vec<_> = sets.iter().filter(|set| !is_known(set)).collect();
        if new.is_empty() {
            return Ok(());
        }
        // With `br_netfilter`, frames that a bridge passes from port to port look like packets forwarded from the bridge to itself.
        let links = self
            .route
            .links()?
            .into_iter()
            .filter(|link| !link.is_bridge);
        let names = links.map(|link| link.name);
        let names: Vec<_> = names
            .filter(|name| self.config.uplink_slot(name).is_none())
            .collect();
        for set in new {
            for name in &names {
                let _ = writeln!(text, "{set} {name}");
            }
        }
        write_marker(&self.config.forwarding_marker(), &text).map_err(|error| {
            KernelError::new("file of interfaces with blocked forwarding", &error)
        })?;
        self.strangers = strangers(&self.config);
        // Load the rules before forwarding is enabled.
        let kept = self.content()?.as_deref().cloned().unwrap_or_default();
        self.published = None;
        self.apply_ports(&[], kept)
    }

    /// Disables forwarding if this daemon enabled it.
    pub(crate) fn restore_forwarding(&self) -> Result<(), KernelError> {
        let marker = self.config.forwarding_marker();
        let changed = match fs::read_to_string(&marker) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            changed => changed,
        };
        (|| {
            // Restore the settings in reverse order.
            for (name, was) in changed?
                .lines()
                .rev()
                .filter_map(|line| line.split_once(' '))
                .filter(|(name, _)| name.contains('/'))
            {
                match sys::set_sysctl(name, was) {
                    // The interface no longer exists.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    result => result?,
                }
            }
            fs::remove_file(marker)
        })()
        .map_err(|error: io::Error| KernelError::new("IP forwarding sysctls", &error))
    }

    /// Describes host settings that block published ports or outgoing traffic.
    pub(crate) fn warnings(&mut self) -> Result<Vec<String>, KernelError> {
        let mut found = Vec::new();
        if sys::sysctl(FORWARDING).is_ok_and(|is| is != "1") {
            found.push(
                "sysctl net.ipv4.ip_forward is off: container traffic is not forwarded".to_owned(),
            );
        }
        if ipv6::host_has_ipv6() && sys::sysctl(FORWARDING6).is_ok_and(|is| is != "1") {
            found.push(
                "sysctl net.ipv6.conf.all.forwarding is off: IPv6 clients cannot connect"
                    .to_owned(),
            );
        }
        found.extend(self.firewall_warnings()?);
        found.extend(self.pool_warning()?);
        Ok(found)
    }
}

/// Returns the IPv4 and IPv6 sets of interfaces between which forwarding stays blocked.
pub(super) fn strangers(config: &NetworkConfig) -> Content {
    let text = fs::read_to_string(config.forwarding_marker()).unwrap_or_default();
    let of = |set: &str| {
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let names = lines.filter(|(of, name)| *of == set && name.len() < 16);
        names
            .map(|(_, name)| (nft::padded(name).to_vec(), Vec::new()))
            .collect()
    };
    Content::from([STRANGERS, STRANGERS6].map(|set| (set, of(set))))
}

fn write_marker(path: &Path, text: &str) -> io::Result<()> {
    let mut options = fs::File::options();
    let options = options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)?.write_all(text.as_bytes())
}

/// Returns the `accept_ra` sysctls of the interfaces that accept router advertisements only while forwarding is off.
fn listening_to_routers() -> Vec<String> {
    let all = fs::read_dir("/proc/sys/net/ipv6/conf")
        .into_iter()
        .flatten();
    all.flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .map(|interface| format!("ipv6/conf/{interface}/accept_ra"))
        .filter(|name| sys::sysctl(name).is_ok_and(|is| is == "1"))
        .collect()
}
