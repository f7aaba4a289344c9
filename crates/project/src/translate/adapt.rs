//! Adapts a project that was written for `docker compose up` on one machine to a cluster.

use std::{collections::BTreeSet, fs, path::Path};

use shoal_compose::{Build, Condition, FileObject, FileUse, Loaded, Mount};
use shoal_image_name::digest::Digest;

use crate::error;

/// The largest secret.
const MAX_FILE_SIZE: usize = (500 << 10) - 1;

/// Names the images that are built, and applies Compose's meaning of `restart` and `container_name`.
pub(crate) fn services(loaded: &mut Loaded) {
    let services = &mut loaded.project.services.0;
    let dependencies = services.values().flat_map(|service| &service.depends_on.0);
    let run_once: BTreeSet<String> = dependencies
        .filter(|(_, dependency)| dependency.known_condition() == Some(Condition::Completed))
        .map(|(name, _)| name.clone())
        .collect();
    for (name, service) in services {
        if service.image.is_empty() && service.build.0 != Build::default() {
            service.image = format!("{}-{name}", loaded.name).to_lowercase();
        }
        if service.restart.is_empty() && run_once.contains(name) {
            "no".clone_into(&mut service.restart);
        }
        // Other services use the container's name as a host name.
        let alias = &service.container_name.0;
        if alias.is_empty() || alias == name {
            continue;
        }
        let networks = &mut service.networks.0;
        if networks.is_empty() {
            networks.insert("default".to_owned(), None);
        }
        for network in networks.values_mut() {
            network.get_or_insert_default().aliases.push(alias.clone());
        }
    }
}

/// Handles the bind mounts of the project's own files while a node is older than release 0.4.0. A
/// file becomes a secret, because it may hold a key. `local_node` is this machine's ID if it is the
/// cluster's only node.
pub(crate) fn mounts(loaded: &mut Loaded, local_node: Option<&str>) {
    let (project, report) = (&mut loaded.project, &mut loaded.report);
    for (name, service) in &mut project.services.0 {
        for mut mount in std::mem::take(&mut service.volumes.0) {
            let is_own = mount.kind == "bind" && report.relative_sources.contains(&mount.source);
            if report.pwd_sources.contains_key(&mount.source) && local_node.is_none() {
                report.plan_notes.push(format!(
                    "Mount {} from the node without copying it, because a node is older than 0.4.0",
                    mount.source
                ));
            }
            if !is_own || local_node.is_some() {
                if let Some(node) = local_node.filter(|_| is_own) {
                    mount.bind.get_or_insert_default().create_host_path = true;
                    // On a node that joins later, the task would start with an empty directory.
                    let constraint = format!("node.id=={node}");
                    let constraints = &mut service.deploy.placement.constraints;
                    if !constraints.contains(&constraint) {
                        constraints.push(constraint);
                    }
                }
                service.volumes.0.push(mount);
                continue;
            }
            let file = match file_use(name, &mount) {
                Ok(file) => file,
                Err(why) => {
                    report.mount_problem(name, &mount.target, why);
                    continue;
                }
            };
            if !mount.read_only {
                report.mount_warning(
                    name,
                    &mount.target,
                    "is copied to the cluster and mounted read-only; add :ro to confirm that",
                );
            }
            report.plan_notes.push(format!(
                "Copy {} without its mode and owner, because a node is older than 0.4.0",
                mount.source
            ));
            let object = FileObject {
                file: mount.source,
                ..FileObject::default()
            };
            project.secrets.insert(file.source.clone(), object);
            service.secrets.0.push(file);
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum Unmountable {
    #[error(
        "mounts {0}, which is a directory on this machine, or does not exist. Upgrade all nodes to 0.4.0 to deploy it, or use a named volume for data, COPY in the Dockerfile for code, or an absolute path for a directory on the nodes"
    )]
    NoFile(String),
    #[error("{0}")]
    Unreadable(error::CliError),
    #[error(
        "mounts {0}, which is empty or has 500 KiB or more, and so cannot be copied to the cluster: upgrade all nodes to 0.4.0, or use COPY in the Dockerfile"
    )]
    Size(String),
}

/// Returns the secret that replaces a mount of `service`.
fn file_use(service: &str, mount: &Mount) -> Result<FileUse, Unmountable> {
    let source = &mount.source;
    if !fs::metadata(source).is_ok_and(|metadata| metadata.is_file()) {
        return Err(Unmountable::NoFile(source.clone()));
    }
    let content = shoal_compose::input_files::read_content(source)
        .map_err(|error| Unmountable::Unreadable(error.into()))?;
    if !(1..=MAX_FILE_SIZE).contains(&content.len()) {
        return Err(Unmountable::Size(source.clone()));
    }
    let name = Path::new(source).file_name().unwrap_or_default();
    let name = name.to_string_lossy();
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
    let name: String = name.chars().filter(is_allowed).take(16).collect();
    let digest = Digest::of(format!("{service}:{}", mount.target).as_bytes());
    Ok(FileUse {
        source: format!("{name}-{}", &digest.hex()[..8]),
        target: mount.target.clone(),
        // Windows has no executable bit.
        mode: Some(if content.starts_with(b"#!") {
            0o555
        } else {
            0o444
        }),
        ..FileUse::default()
    })
}
