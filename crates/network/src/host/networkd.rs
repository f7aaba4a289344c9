//! Tells systemd-networkd not to manage Shoal's interfaces.
//!
//! A `.network` file with `Name=*` or `Type=ether` also matches new interfaces. networkd would
//! delete their addresses and routes, and detach containers from their bridge. The first file that
//! matches an interface applies, so Shoal writes one that sorts first.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use super::{Host, bus};

const DIRECTORY: &str = "/run/systemd/network";
/// This file exists if networkd has run since the boot.
const STATE: &str = "/run/systemd/netif/state";
/// The generated names of bridges and of their ports.
const GENERATED: &str = "br-???????????? veths????????";

/// Returns whether systemd runs in the calling thread's network namespace.
fn is_systemd_host() -> bool {
    let inode = |path: &str| fs::metadata(path).ok().map(|file| file.ino());
    Path::new("/run/systemd/system").exists()
        && inode("/proc/1/ns/net") == inode("/proc/thread-self/ns/net")
}

impl Host {
    /// Marks Shoal's interfaces as unmanaged. Call this before creating them. `requested` has the
    /// bridge names that users have chosen.
    pub(crate) fn exclude_from_networkd(&mut self, requested: BTreeSet<String>) {
        if self.unmanaged.as_ref() == Some(&requested) {
            return;
        }

        let group = self.config.link_group();
        let mut names = vec![format!("{}*", self.config.uplink_prefix())];
        for name in requested.iter().filter(|name| bus::is_literal(name)) {
            // If another program's interface has the name, the bridge gets a generated one.
            let link = self.route.link(name);
            if link.is_ok_and(|link| link.is_none_or(|link| link.is_bridge_in(group))) {
                names.push(name.clone());
            }
        }

        // Hexadecimal digits do not match the administrator's bridges, such as `br-provisioning`.
        let generated = GENERATED.replace('?', "[0-9a-f]");
        let names = names.join(" ");
        let text = format!("[Match]\nName={names} {generated}\n\n[Link]\nUnmanaged=yes\n");
        self.set_networkd_file(Some(&text));
        self.unmanaged = Some(requested);
    }

    /// Writes or removes this instance's file.
    pub(crate) fn set_networkd_file(&self, text: Option<&str>) {
        let path = Path::new(DIRECTORY).join(format!("00-{}.network", self.config.host_table()));
        if is_systemd_host()
            && fs::read_to_string(&path).ok().as_deref() != text
            && let Err(error) = replace(&path, text)
        {
            tracing::warn!(%error, path = %path.display(), "failed to configure systemd-networkd");
        }
    }
}

fn replace(path: &Path, text: Option<&str>) -> io::Result<()> {
    if let Some(text) = text {
        // networkd is not root, and must be able to read the file regardless of the umask.
        if fs::create_dir(DIRECTORY).is_ok() {
            fs::set_permissions(DIRECTORY, fs::Permissions::from_mode(0o755))?;
        }
        fs::write(path, text)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o644))?;
    } else {
        fs::remove_file(path)?;
    }

    if Path::new(STATE).exists() {
        bus::call("org.freedesktop.network1", "Manager", "Reload", &[])?;
    }
    Ok(())
}
