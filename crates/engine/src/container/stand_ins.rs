//! Substitutes for Docker's paths on a host without Docker. Reverse proxies, dashboards and monitors mount Docker's socket,
//! volumes or logs, and get this node's equivalents instead. A path that exists on the host is never substituted.

use std::path::{Component, Path, PathBuf};

use crate::blueprint::{Blueprint, MountSource};

const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
const VOLUMES: &str = "/var/lib/docker/volumes";
const ROOT: &str = "/var/lib/docker";
pub(crate) const CONTAINERS: &str = "/var/lib/docker/containers";

/// This node's equivalents of Docker's paths.
#[derive(Debug, Clone, Default)]
pub struct StandIns {
    /// The API socket, if the daemon listens on one.
    pub socket: Option<PathBuf>,
    /// The API socket with the role `discover`.
    pub discover: PathBuf,
    /// The parent directory of all volumes.
    pub volumes: PathBuf,
    /// The directory with `containers/ID/ID-json.log` for each container.
    pub logs: PathBuf,
}

impl StandIns {
    /// Returns the blueprint with Docker's paths substituted, or `None` if it mounts none of them.
    pub(crate) fn fill(&self, blueprint: &Blueprint) -> Option<Blueprint> {
        let mut filled = None;
        for (at, mount) in blueprint.mounts.iter().enumerate() {
            let MountSource::Bind(bind) = &mount.source else {
                continue;
            };
            // A container that writes there keeps its own data in it.
            if bind.source == Path::new(ROOT) && !mount.read_only {
                continue;
            }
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

    /// Returns whether a filled blueprint mounts the logs.
    pub(crate) fn has_logs(&self, blueprint: &Blueprint) -> bool {
        blueprint.mounts.iter().any(|mount| {
            matches!(&mount.source, MountSource::Bind(bind) if bind.source.starts_with(&self.logs))
        })
    }

    /// Finds a mount that leads out of the logs, for example through another container's link.
    pub(crate) fn escape<'a>(&self, blueprint: &'a Blueprint) -> Option<&'a Path> {
        let mut sources = blueprint
            .mounts
            .iter()
            .filter_map(|mount| match &mount.source {
                MountSource::Bind(bind) => Some(bind.source.as_path()),
                _ => None,
            });
        sources.find(|source| {
            let mut inside = source
                .ancestors()
                .take_while(|path| path.starts_with(&self.logs));
            inside.any(|path| path.is_symlink() || path.ends_with(Component::ParentDir))
        })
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
        if source == Path::new(ROOT) {
            return (!exists(source)).then(|| self.logs.clone());
        }

        let containers = self.logs.join("containers");
        let directories = [(VOLUMES, &self.volumes), (CONTAINERS, &containers)];
        directories.into_iter().find_map(|(dockers, own)| {
            let rest = source.strip_prefix(dockers).ok()?;
            let own = own.components().chain(rest.components());
            (!exists(Path::new(dockers))).then(|| own.collect())
        })
    }
}

/// Empty directories for logs do not count: earlier releases created them for containers that mounted them.
fn is_on_host(path: &Path) -> bool {
    if path == Path::new(ROOT) {
        return path
            .read_dir()
            .is_ok_and(|all| all.flatten().any(|entry| is_on_host(&entry.path())));
    }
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
            logs: "/logs".into(),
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
        assert_eq!(
            of(log, "").as_deref(),
            Some("/logs/containers/a/a-json.log")
        );
        assert_eq!(of(log, CONTAINERS), None);
        assert_eq!(of("/var/lib/docker/", "").as_deref(), Some("/logs"));
        assert_eq!(of(ROOT, ROOT), None);
        for other in ["/var/lib/docker/data", "/var/run", "/srv/docker.sock"] {
            assert_eq!(of(other, ""), None, "{other}");
        }
    }
}
