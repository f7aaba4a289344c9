//! The content of a cluster. Each part is created when the first selected step needs it.

/// The scripts run on the manager. `$SCALE` multiplies their amounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fixture {
    /// Projects, services, variables, files, log lines, containers and other objects.
    Content,
    /// A registry with an image and a plugin.
    Registry,
    /// A server that accepts alerts and answers searches for images.
    HttpServer,
    /// A project whose volume has snapshots and a replica.
    Protected,
    /// A Git server on the spare node, with one repository.
    Repository,
    /// An OCI bundle.
    Bundle,
    Backups,
    /// `shoal web`, with a session.
    Web,
}

impl Fixture {
    pub(super) fn script(self) -> &'static str {
        match self {
            Self::Content => include_str!("fixtures/content.sh"),
            Self::Registry => include_str!("fixtures/registry.sh"),
            Self::HttpServer => include_str!("fixtures/http-server.sh"),
            Self::Protected => include_str!("fixtures/protected.sh"),
            Self::Repository => include_str!("fixtures/repository.sh"),
            Self::Bundle => include_str!("fixtures/bundle.sh"),
            Self::Backups => include_str!("fixtures/backups.sh"),
            Self::Web => include_str!("fixtures/web.sh"),
        }
    }
}
