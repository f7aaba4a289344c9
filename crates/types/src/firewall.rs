//! Facts about other programs' firewall rules.

/// Returns whether a chain or set of this name refuses only banned or forged addresses, and so does
/// not make a port private. The prefixes are those of fail2ban, CrowdSec, sshguard and Tailscale.
pub fn is_ban_list(name: &str) -> bool {
    ["f2b-", "crowdsec", "CROWDSEC", "sshguard", "ts-"]
        .iter()
        .any(|prefix| name.starts_with(prefix))
}
