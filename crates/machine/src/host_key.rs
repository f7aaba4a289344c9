//! Ed25519 host keys, and the user data that gives a new server its first one.

use std::fs;

use data_encoding::{BASE32_NOPAD, BASE64};
use serde_json::json;
use tokio::process::Command;

use crate::{
    error::{MachineError, Result},
    model::Order,
    program,
};

/// What precedes the key in SSH's encoding (RFC 8709).
const HEADER: &[u8] = b"\0\0\0\x0bssh-ed25519\0\0\0\x20";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HostKey([u8; 32]);

impl HostKey {
    /// Parses a line of a `.pub` file.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let blob = BASE64
            .decode(line.split_whitespace().nth(1)?.as_bytes())
            .ok()?;
        blob.strip_prefix(HEADER)?.try_into().ok().map(Self)
    }

    pub(crate) fn line(self) -> String {
        format!("ssh-ed25519 {}", BASE64.encode(&[HEADER, &self.0].concat()))
    }

    /// Hexadecimal would be one character too long for a label.
    pub(crate) fn label(self) -> String {
        BASE32_NOPAD.encode(&self.0).to_lowercase()
    }

    pub(crate) fn from_label(text: &str) -> Option<Self> {
        let bytes = BASE32_NOPAD.decode(text.to_uppercase().as_bytes()).ok()?;
        bytes.try_into().ok().map(Self)
    }
}

/// Returns a new key, and the configuration for cloud-init that has its private half. Anything that runs on the server can read
/// that, so it has no other secret, and the key is replaced before Shoal is installed.
pub(crate) async fn user_data(order: &Order) -> Result<(HostKey, String)> {
    const ACTION: &str = "generate a host key";
    let directory = tempfile::tempdir().map_err(MachineError::local(ACTION))?;
    let path = directory.path().join("key");
    let arguments = ["-q", "-t", "ed25519", "-N", "", "-C", "", "-f"];
    program::run(Command::new("ssh-keygen").args(arguments).arg(&path)).await?;
    let private = fs::read_to_string(&path).map_err(MachineError::local(ACTION))?;
    let public =
        fs::read_to_string(path.with_extension("pub")).map_err(MachineError::local(ACTION))?;
    let key = HostKey::parse(&public)
        .ok_or_else(|| MachineError::local(ACTION)("it is not an Ed25519 key"))?;

    // JSON is valid YAML.
    let config = json!({
        "hostname": order.name,
        "disable_root": false,
        "ssh_pwauth": false,
        "ssh_authorized_keys": [order.login_key],
        "ssh_keys": {"ed25519_private": private, "ed25519_public": key.line()},
    });
    Ok((key, format!("#cloud-config\n{config:#}\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_fits_into_a_label() {
        let key = HostKey([0xfe; 32]);
        assert!(
            key.line()
                .starts_with("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI")
        );
        assert_eq!(
            HostKey::parse(&format!("{} comment\n", key.line())),
            Some(key)
        );
        assert_eq!(key.label().len(), 52);
        assert_eq!(HostKey::from_label(&key.label()), Some(key));
        assert_eq!(HostKey::from_label("short"), None);
    }
}
