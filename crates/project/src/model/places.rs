//! Finds the data that a service sees, and whether that data has any files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use shoal_api_types::wire::{DataEntry, Mount, Service, ServiceSpec};
use shoal_image_name::digest::Digest;
use shoal_types::{
    anonymous::{self, INHERITED_LABEL, inherited_prefix},
    behavior::ImageTraits,
    project_files::UPDATE_LABEL,
};

use super::spec::{is_shipped, mounts};

/// Directories of the host that hold no application's data.
const SYSTEM_PATHS: [&str; 8] = [
    "/dev",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/var/run",
    "/etc/localtime",
    "/etc/timezone",
];
/// Sockets and configuration files are often mounted without `:ro`.
const SETTINGS_EXTENSIONS: &str = "cfg cnf conf crt env ini key pem sh sock sql toml xml yaml yml";

/// What the cluster knows about the data of a stack.
#[derive(Debug, Clone, Default)]
pub struct Storage {
    /// Whether each existing volume may have files. `None` if the leader is older than 0.5.0.
    pub volumes: Option<BTreeMap<String, bool>>,
    pub entries: Vec<DataEntry>,
    /// The removed services that last wrote to the volumes that remain.
    pub writers: Vec<DataEntry>,
    /// The owner of each volume of another project whose name also fits this one.
    pub foreign: BTreeMap<String, String>,
    /// The configurations of the images that are known, by reference.
    pub images: BTreeMap<String, ImageTraits>,
    /// The `VOLUME` paths of the images that were looked up, by the service's anonymous prefix.
    pub declared: BTreeMap<String, BTreeSet<String>>,
}

/// A path in a container whose files outlive the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Place {
    /// Empty for the volumes of an image that was not looked up.
    pub target: String,
    /// The name of a volume, or a path of the host.
    pub source: String,
    pub subpath: String,
    /// The directory or share that the volume's driver options name.
    pub device: Option<String>,
    pub is_writable: bool,
    pub is_anonymous: bool,
    /// The data is what the service has written among the shipped files of the project.
    pub is_shipped: bool,
}

impl Place {
    /// Identifies the data, however it is mounted.
    pub fn path(&self) -> PathBuf {
        Path::new(self.device.as_ref().unwrap_or(&self.source)).join(&self.subpath)
    }

    pub(crate) fn is_host_path(&self) -> bool {
        self.source.starts_with('/')
    }

    fn of(mount: &Mount) -> Option<Self> {
        let options = mount.volume_options.as_ref();
        let driver = options.and_then(|options| options.driver_config.as_ref());
        let option = |key: &str| driver?.options.get(key);
        let is_lasting = match mount.kind.as_str() {
            "volume" => {
                !mount.source.is_empty() && option("type").is_none_or(|kind| kind != "tmpfs")
            }
            "bind" => may_hold_data(Path::new(&mount.source)),
            _ => false,
        };

        is_lasting.then(|| Self {
            target: target_of(mount).to_owned(),
            source: mount.source.trim_end_matches('/').to_owned(),
            subpath: options
                .map(|options| options.subpath.clone())
                .unwrap_or_default(),
            device: option("device").map(|device| {
                let mut flags = option("o").into_iter().flat_map(|flags| flags.split(','));
                let server = flags.find_map(|flag| flag.strip_prefix("addr="));
                format!("{}{device}", server.unwrap_or_default())
            }),
            is_writable: !mount.read_only,
            ..Self::default()
        })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            _ if self.is_shipped => write!(f, "a shipped path"),
            _ if self.is_anonymous => write!(f, "an anonymous volume"),
            _ if self.is_host_path() => write!(f, "host path {}", self.source),
            _ if self.subpath.is_empty() => write!(f, "volume {}", self.source),
            _ => write!(f, "{} of volume {}", self.subpath, self.source),
        }
    }
}

fn may_hold_data(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    path.parent().is_some()
        && !SYSTEM_PATHS.iter().any(|system| path.starts_with(system))
        && !SETTINGS_EXTENSIONS
            .split(' ')
            .any(|known| extension == known)
}

pub(crate) fn target_of(mount: &Mount) -> &str {
    mount.target.trim_end_matches('/')
}

pub(crate) fn is_anonymous(mount: &Mount) -> bool {
    mount.kind == "volume" && mount.source.is_empty() && !is_shipped(mount)
}

/// Returns the start of the names of the service's anonymous volumes.
pub(crate) fn prefix_of(service: &Service) -> Option<String> {
    inherited_prefix(&service.spec.labels).or_else(|| {
        Some(anonymous::service_prefix(
            &service.spec.name,
            service.id.parse().ok()?,
        ))
    })
}

/// Returns `spec` with a label that gives it the anonymous volumes of `owner`.
pub(crate) fn with_volumes_of(mut spec: ServiceSpec, owner: Option<&Service>) -> ServiceSpec {
    spec.labels.extend(
        owner
            .and_then(prefix_of)
            .map(|prefix| (INHERITED_LABEL.to_owned(), prefix)),
    );
    spec
}

impl Storage {
    /// Returns the places of `spec`. Anonymous ones need the label of [`with_volumes_of`].
    pub fn places(&self, spec: &ServiceSpec) -> Vec<Place> {
        let mut places: Vec<_> = mounts(spec).iter().filter_map(Place::of).collect();
        let prefix = inherited_prefix(&spec.labels).unwrap_or_default();
        let Some(volume) = self.slots(&prefix).max_by_key(|name| self.has_files(name)) else {
            return places;
        };

        let mut targets = self
            .declared
            .get(&prefix)
            .cloned()
            .unwrap_or_else(|| [String::new()].into());
        for mount in mounts(spec) {
            if is_anonymous(mount) {
                targets.insert(target_of(mount).to_owned());
            } else {
                targets.remove(target_of(mount));
            }
        }

        places.extend(targets.into_iter().map(|target| Place {
            source: volume.clone(),
            subpath: anonymous::part(&target, Digest::of(target.as_bytes()).hex()),
            target,
            is_writable: true,
            is_anonymous: true,
            ..Place::default()
        }));

        let keeps_writes = |mount: &&Mount| {
            is_shipped(mount)
                && mount
                    .volume_options
                    .iter()
                    .any(|options| options.labels.contains_key(UPDATE_LABEL))
        };
        places.extend(mounts(spec).iter().filter(keeps_writes).map(|mount| Place {
            source: volume.clone(),
            subpath: format!("shipped{}", target_of(mount)),
            target: target_of(mount).to_owned(),
            is_writable: true,
            is_shipped: true,
            ..Place::default()
        }));
        places
    }

    /// Returns the places that `spec` can write to, apart from shipped paths.
    pub fn written(&self, spec: &ServiceSpec) -> Vec<Place> {
        let mut places = self.places(spec);
        places.retain(|place| place.is_writable && !place.is_shipped);
        places
    }

    /// Returns the volumes that hold the anonymous volumes of a service's slots.
    pub fn slots<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> {
        let names = self.volumes.iter().flat_map(BTreeMap::keys);
        names.filter(move |name| !prefix.is_empty() && name.starts_with(prefix))
    }

    pub(crate) fn has_anonymous_volumes(&self, service: &Service) -> bool {
        prefix_of(service).is_some_and(|prefix| self.slots(&prefix).next().is_some())
    }

    /// Returns `true` also if that is unknown, as it is for a path of the host.
    pub fn has_files(&self, source: &str) -> bool {
        source.starts_with('/')
            || self
                .volumes
                .as_ref()
                .is_none_or(|all| all.get(source) == Some(&true))
    }

    pub fn exists(&self, source: &str) -> bool {
        source.starts_with('/')
            || self
                .volumes
                .as_ref()
                .is_none_or(|all| all.contains_key(source))
    }

    /// Returns these facts as they would be if each volume had received a file since.
    pub fn filled(&self) -> Self {
        let mut filled = self.clone();
        for has_files in filled.volumes.iter_mut().flat_map(BTreeMap::values_mut) {
            *has_files = true;
        }
        filled
    }

    pub fn detached(&self) -> impl Iterator<Item = &DataEntry> {
        self.entries.iter().filter(|entry| entry.alias.is_empty())
    }
}
