//! The two firewalls of a cluster in a cloud. A packet passes if either admits it.

/// The TCP ports that anyone may reach.
pub(super) const PUBLIC_PORTS: [&str; 3] = ["22", "80", "443"];

/// Shoal never changes the first firewall after creating it, so the user can add rules. The second admits the nodes.
pub(super) fn names(cluster: &str) -> [String; 2] {
    [
        format!("shoal-{cluster}-public"),
        format!("shoal-{cluster}-nodes"),
    ]
}
