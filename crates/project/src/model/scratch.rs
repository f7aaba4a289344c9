//! Recognises the paths in a container that hold no data, by their names.

use std::path::Path;

/// Returns whether a file that a container has created loses its meaning when the container stops.
pub fn is_transient(path: &str) -> bool {
    ["/run/", "/tmp/", "/var/run/"]
        .iter()
        .any(|tree| path.starts_with(tree))
        || [".lock", ".pid"]
            .iter()
            .any(|ending| path.ends_with(ending))
}

/// Returns whether programs usually write this file again, or never read it.
pub fn is_regenerated(path: &str) -> bool {
    const TREES: &str = "/etc /opt/bitnami /usr/bin /usr/lib /usr/local/bin /usr/local/etc \
        /usr/local/lib /usr/sbin /usr/share/doc /usr/share/man /var/lib/apt /var/lib/dpkg";
    const NAMES: &str = "__pycache__ .cache .lesshst .mongodb .npm .viminfo .wget-hsts cache \
        celerybeat-schedule configstore framework/views log logs node_modules site-packages \
        staticfiles temp tmp";
    let directory = format!("{path}/");
    is_transient(path)
        || TREES
            .split(' ')
            .any(|tree| Path::new(path).starts_with(tree))
        || NAMES
            .split(' ')
            .any(|name| directory.contains(&format!("/{name}/")))
        || [".log", ".pyc", "_history"]
            .iter()
            .any(|ending| path.ends_with(ending))
}
