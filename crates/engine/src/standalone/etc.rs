//! Reads and updates the `/etc` files of a running container, which may have modified them itself.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    net::{IpAddr, Ipv4Addr},
    path::Path,
};

use shoal_runtime::EtcFiles;

/// The maximum size of a file.
const MAX_SIZE: usize = 1 << 20;

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    File::open(path)?
        .take(MAX_SIZE as u64)
        .read_to_end(&mut text)?;
    if text.len() == MAX_SIZE {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(text)
}

/// A file that cannot be read counts as empty.
pub(crate) fn files(directory: &Path) -> EtcFiles {
    let file = |name| read(&directory.join(name)).unwrap_or_default();
    EtcFiles {
        hostname: file("hostname"),
        hosts: file("hosts"),
        resolv_conf: file("resolv.conf"),
    }
}

/// Maps `names` to `addresses` in the hosts file, and removes the entries for the addresses in `left`.
pub(crate) fn set_addresses(
    directory: &Path,
    names: &str,
    addresses: &[IpAddr],
    left: &[IpAddr],
) -> io::Result<()> {
    let path = directory.join("hosts");
    let line = |address: &IpAddr| format!("{address}\t{names}\n").into_bytes();
    let ours: Vec<Vec<u8>> = addresses.iter().chain(left).map(line).collect();
    let before = read(&path)?;
    let lines = before.split_inclusive(|byte| *byte == b'\n');
    let others = lines.filter(|line| !ours.iter().any(|own| own == line));
    let mut text: Vec<u8> = others.flatten().copied().collect();
    if !text.ends_with(b"\n") {
        text.push(b'\n');
    }
    text.extend(addresses.iter().flat_map(line));
    // Write the file in place, because the container's bind mount would not see a replacement file.
    fs::write(path, text)
}

/// The hosts file entry of a linked container.
pub(crate) struct LinkHost {
    pub(crate) addr: Ipv4Addr,
    pub(crate) alias: String,
    pub(crate) hostname: String,
    pub(crate) name: String,
}

/// Adds the entries of linked containers to the hosts file, and replaces those that are out of date.
pub(crate) fn set_links(directory: &Path, links: &[LinkHost]) -> io::Result<()> {
    if links.is_empty() {
        return Ok(());
    }
    let path = directory.join("hosts");
    let before = read(&path)?;
    let before = String::from_utf8_lossy(&before);
    let mut lines: Vec<String> = before.lines().map(str::to_owned).collect();
    for link in links {
        let names = [link.alias.as_str(), link.hostname.as_str()];
        let mut line = format!("{}\t{}", link.addr, names.join(" "));
        if link.name != link.alias {
            line.extend([" ", link.name.as_str()]);
        }
        let is_match = |line: &&mut String| line.split_whitespace().skip(1).take(2).eq(names);
        match lines.iter_mut().find(is_match) {
            Some(known) => *known = line,
            None => lines.push(line),
        }
    }
    let text = lines.join("\n") + "\n";
    if text == before {
        return Ok(());
    }
    // Write the file in place, because the container's bind mount would not see a replacement file.
    fs::write(path, text)
}
