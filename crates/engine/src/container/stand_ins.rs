//! Substitutes for Docker's paths on a host without Docker. Reverse proxies, dashboards and monitors mount Docker's socket,
//! volumes or logs, and get this node's equivalents instead. A path that exists on the host is never substituted.

use std::path::{Path, PathBuf};

use crate::blueprint::{Blueprint, MountSource};

const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
const VOLUMES: &str = "/var/lib/docker/volumes";
const CONTAINERS: &str = "/var/lib/docker/containers";

/// This node's equivalents of Docker's paths.
#[derive(Debug, Clone, Default)]
pub struct StandIns {
    /// The API socket, if the daemon listens on one.
    pub socket: Option<PathBuf>,
    /// The API socket with the role `discover`.
    pub discover: PathBuf,
    /// The parent directory of all volumes.
    pub volumes: PathBuf,
    /// The directory with `ID/ID-json.log` for each container.
    pub containers: PathBuf,
}

impl StandIns {
    /// Returns the blueprint with Docker's paths substituted, or `None` if it mounts none of them.
    pub(crate) fn fill(&self, blueprint: &Blueprint) -> Option<Blueprint> {
        let mut filled = None;
        for (at, mount) in blueprint.mounts.iter().enumerate() {
            let MountSource::Bind(bind) = &mount.source else {
                continue;
            };
            let Some(source) = self.instead_of(&bind.source, is_on_host) else {
                continue;
            };
            let mounts = &mut filled.get_or_insert_with(|| blueprint.clone()).mounts;
            if let MountSource::Bind(bind) = &mut mounts[at].source {
                bind.source = source;
            }
        }
        filled
    }

    fn instead_of(&self, source: &Path, exists: impl Fn(&Path) -> bool) -> Option<PathBuf> {
        if SOCKETS.iter().any(|socket| source == Path::new(socket)) {
            // The installer may have made Docker's socket a link to ours.
            let is_linked = |own: &Path| source.read_link().is_ok_and(|target| target == own);
            return self
                .socket
                .clone()
                .filter(|own| !exists(source) || is_linked(own));
        }
        let directories = [(VOLUMES, &self.volumes), (CONTAINERS, &self.containers)];
        directories.into_iter().find_map(|(dockers, own)| {
            let rest = source.strip_prefix(dockers).ok()?;
            let own = own.components().chain(rest.components());
            (!exists(Path::new(dockers))).then(|| own.collect())
        })
    }
}

/// An empty directory of containers does not count: release 0.2.0 created one for containers that mounted it.
fn is_on_host(path: &Path) -> bool {
    if path == Path::new(CONTAINERS) {
        return path.read_dir().is_ok_and(|mut all| all.next().is_some());
    }
    path.exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_places_are_filled_where_the_host_has_none() {
        let own = StandIns {
            socket: Some("/run/shoal/shoal.sock".into()),
            discover: PathBuf::new(),
            volumes: "/var/lib/shoal/volumes".into(),
            containers: "/logs".into(),
        };
        let of = |source: &str, there: &str| {
            let found = own.instead_of(Path::new(source), |path| path == Path::new(there));
            found.map(|path| path.display().to_string())
        };
        let socket = Some("/run/shoal/shoal.sock".to_owned());
        assert_eq!(of("/var/run/docker.sock", ""), socket);
        assert_eq!(of("/run/docker.sock", ""), socket);
        assert_eq!(of("/run/docker.sock", "/run/docker.sock"), None);
        for (asked, given) in [
            ("/var/lib/docker/volumes", "/var/lib/shoal/volumes"),
            ("/var/lib/docker/volumes/", "/var/lib/shoal/volumes"),
            (
                "/var/lib/docker/volumes/db/_data",
                "/var/lib/shoal/volumes/db/_data",
            ),
        ] {
            assert_eq!(of(asked, "").as_deref(), Some(given));
            assert_eq!(of(asked, VOLUMES), None);
        }
        let log = "/var/lib/docker/containers/a/a-json.log";
        assert_eq!(of(log, "").as_deref(), Some("/logs/a/a-json.log"));
        assert_eq!(of(log, CONTAINERS), None);
        for other in ["/var/lib/docker", "/var/run", "/srv/docker.sock"] {
            assert_eq!(of(other, ""), None, "{other}");
        }
    }
}
