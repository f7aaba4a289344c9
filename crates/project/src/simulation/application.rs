//! The programs in the containers. They know only what a container can see, and nothing of hazards.

use std::{collections::BTreeMap, path::PathBuf};

use shoal_api_types::{
    client::DataKind,
    convert::{container_options::port_addresses, options},
    wire::{Service, ServiceSpec},
};
use shoal_compose::variables::uses::{entry, environment};
use shoal_image_name::digest::Digest;
use shoal_types::{anonymous, variable};

use super::{cluster::Cluster, edits::Project};
use crate::model::{
    places::prefix_of,
    spec::{self, mounts},
};

const ROLES: [&str; 3] = ["web", "db", "cache"];

#[derive(Default)]
pub(crate) struct Application {
    /// The directory that has the customers' data, for each role.
    homes: BTreeMap<String, PathBuf>,
    /// The image that has last written each directory.
    formats: BTreeMap<PathBuf, String>,
    /// The removed services whose tasks may still run.
    pub(crate) stopping: Vec<Service>,
}

pub(crate) fn role(spec: &ServiceSpec) -> &str {
    entry(spec, "ROLE").unwrap()
}

/// Returns the directory of the node in which the program keeps its data.
fn directory(service: &Service) -> Option<PathBuf> {
    let spec = &service.spec;
    let path = match role(spec) {
        "db" => entry(spec, "DB_DATA").unwrap_or("/var/db"),
        "cache" => "/cache",
        _ => "/uploads",
    };

    match mounts(spec)
        .iter()
        .find(|mount| path.starts_with(&mount.target))
    {
        Some(mount) => {
            let subpath = mount
                .volume_options
                .as_ref()
                .map_or("", |options| &options.subpath);
            (!mount.read_only).then(|| {
                format!("{}/{subpath}{}", mount.source, &path[mount.target.len()..]).into()
            })
        }
        None if role(spec) == "cache" => Some(
            format!(
                "{}1.1/{}",
                prefix_of(service)?,
                anonymous::part(path, Digest::of(path.as_bytes()).hex())
            )
            .into(),
        ),
        None => None,
    }
}

/// A server reads the files of its own major version, unless a later release has written them.
fn can_read(image: &str, writer: &str) -> bool {
    let [own, other] = [image, writer].map(|image| image.split_once('.').unwrap());
    own.0 == other.0 && own.1.parse::<u32>().unwrap() >= other.1.parse().unwrap()
}

impl Application {
    /// Starts the service's program, and returns whether it stays up.
    pub(crate) fn start(&mut self, cluster: &mut Cluster, service: &Service) -> bool {
        let (spec, role) = (&service.spec, role(&service.spec));
        if role == "cache" && mounts(spec).is_empty() {
            let prefix = prefix_of(service).unwrap();
            cluster.fill(&format!("{prefix}1.1"));
            cluster
                .history
                .storage
                .declared
                .insert(prefix, ["/cache".to_owned()].into());
        }
        let Some(own) = directory(service) else {
            return true;
        };
        self.homes
            .entry(role.to_owned())
            .or_insert_with(|| own.clone());
        if role == "web" {
            return entry(spec, "BROKEN").is_none();
        }

        let servers = cluster
            .stack
            .services
            .iter()
            .chain(&self.stopping)
            .filter(|other| directory(other).as_ref() == Some(&own));
        let overlaps = role == "db"
            && spec
                .update_config
                .iter()
                .any(|update| update.order == "start-first");
        assert!(
            servers
                .map(|other| other.spec.mode.replicas().unwrap_or(1))
                .sum::<u64>()
                == 1
                && !overlaps,
            "two servers corrupt {}",
            own.display()
        );

        let writer = self.formats.insert(own, spec.image().to_owned());
        assert!(
            writer.is_none_or(|writer| can_read(spec.image(), &writer)),
            "{} cannot read its data",
            spec.name
        );
        true
    }

    /// Checks that each program has its data, and the image and secrets of `project`.
    pub(crate) fn check(&self, cluster: &Cluster, project: &Project) {
        let services = &cluster.stack.services;
        for name in ROLES {
            let own: Vec<_> = services
                .iter()
                .filter(|service| role(&service.spec) == name)
                .collect();
            assert_eq!(own.len(), 1, "the services of {name}");
            assert_eq!(
                directory(own[0]).as_ref(),
                self.homes.get(name),
                "the data of {name}"
            );
            assert_eq!(own[0].spec.image(), project.image(name));
        }

        for spec in services.iter().map(|service| &service.spec) {
            let (seen, password) = (secrets(cluster, spec), project.password);
            let expected = match role(spec) {
                "web" => vec![
                    format!("URL=db://app:word{password}@db"),
                    format!("key{}", project.key),
                ],
                "db" => vec![format!("PASSWORD=word{password}")],
                "stats" => vec!["PASSWORD=of-stats".to_owned()],
                _ => Vec::new(),
            };
            assert!(
                expected.iter().all(|line| seen.contains(line)),
                "{} has {seen:?}",
                spec.name
            );
            assert!(
                role(spec) == "db" || !seen.concat().contains("root-secret"),
                "{} has {seen:?}",
                spec.name
            );

            let is_private = |port| {
                port_addresses(spec, port)
                    .first()
                    .is_some_and(std::net::IpAddr::is_loopback)
            };
            assert!(
                options::route_labels(&spec.labels).all(|(_, route)| route.contains("allow="))
                    && spec.ports().iter().all(is_private),
                "{} is public",
                spec.name
            );
        }
    }
}

/// Returns the container's environment, and the content of its secret files.
fn secrets(cluster: &Cluster, spec: &ServiceSpec) -> Vec<String> {
    let mut seen = environment(spec).to_vec();
    for file in spec::files(spec, DataKind::Secret) {
        let (_, secret) = cluster
            .files
            .iter()
            .find(|(_, secret)| secret.id == file.id())
            .unwrap();
        let value = String::from_utf8_lossy(&secret.spec.data).into_owned();
        if let Some(name) = file.target().strip_prefix(variable::TARGET) {
            for line in &mut seen {
                *line = line.replace(&variable::placeholder(name), &value);
            }
        }
        seen.push(value);
    }
    seen
}
