//! Gives the objects of a project their new names.

use shoal_api_types::{
    convert::options,
    wire::{DataEntry, Map, NetworkCreate, NetworkInspect, ServiceSpec},
};
use shoal_types::{
    anonymous::INHERITED_LABEL,
    project_files::IMAGE_LABEL,
    spec::{NetworkSpec, Route},
};

use crate::model::{route::secret_option, stack::NAMESPACE};

/// The new name of each object that gets one, by its old name.
#[derive(Debug, Default)]
pub struct Names {
    pub stack: String,
    pub services: Map,
    /// The names that Compose gives to first containers.
    pub containers: Map,
    /// The sources of mounts, which may be templates.
    pub volumes: Map,
    /// By ID.
    pub networks: Map,
    /// Secrets, configs and the secrets of variables.
    pub files: Map,
    /// The IDs of the images of project files.
    pub images: Map,
}

impl Names {
    /// Returns the new spec. The renamed secrets and configs have no ID.
    pub fn service(&self, old: &ServiceSpec) -> ServiceSpec {
        let mut spec = old.clone();
        rename(&self.services, &mut spec.name);
        self.relabel(&mut spec.labels);
        spec.labels.remove(INHERITED_LABEL);
        for (key, text) in &mut spec.labels {
            if key == options::GROUP_WITH {
                let names = text.split(',').map(|name| renamed(&self.services, name));
                *text = names.collect::<Vec<_>>().join(",");
            } else if Route::name_in(key).is_some() {
                let fields = Route::fields(text).map(|field| match secret_option(field) {
                    Some((key, name)) => format!("{key}={}", renamed(&self.files, name)),
                    None => field.to_owned(),
                });
                *text = fields.collect::<Vec<_>>().join(",");
            }
        }
        for network in &mut spec.task_template.networks {
            rename(&self.networks, &mut network.target);
            for alias in &mut network.aliases {
                rename(&self.containers, alias);
            }
        }

        let container = spec.container_mut();
        self.relabel(&mut container.labels);
        for mount in container
            .mounts
            .iter_mut()
            .filter(|mount| mount.kind == "volume")
        {
            rename(&self.volumes, &mut mount.source);
            if let Some(options) = &mut mount.volume_options {
                self.relabel(&mut options.labels);
                if let Some(id) = options.labels.get_mut(IMAGE_LABEL) {
                    rename(&self.images, id);
                }
            }
        }
        for files in [&mut container.secrets, &mut container.configs] {
            for file in files
                .iter_mut()
                .filter(|file| self.files.contains_key(file.source()))
            {
                rename(&self.files, &mut file.secret_name);
                rename(&self.files, &mut file.config_name);
                (file.secret_id, file.config_id) = Default::default();
            }
            files.sort_by(|a, b| (a.source(), a.target()).cmp(&(b.source(), b.target())));
        }
        spec
    }

    pub fn network(&self, old: &NetworkInspect) -> Option<NetworkCreate> {
        let mut new = NetworkCreate {
            name: self.networks.get(&old.id)?.clone(),
            driver: old.driver.clone(),
            enable_ipv6: old.enable_ipv6.then_some(true),
            internal: old.internal,
            attachable: old.attachable,
            options: old.options.clone().unwrap_or_default(),
            labels: old.labels.clone().unwrap_or_default(),
            ..NetworkCreate::default()
        };
        new.options.remove(NetworkSpec::VXLAN_IDS);
        self.relabel(&mut new.labels);
        Some(new)
    }

    /// Returns the new name of an existing volume, if it gets one.
    pub fn volume(&self, name: &str) -> Option<String> {
        self.volumes.iter().find_map(|(old, new)| {
            let Some((start, end)) = old.split_once(SLOT) else {
                return (old == name).then(|| new.clone());
            };
            let slot = name.strip_prefix(start)?.strip_suffix(end)?;
            slot.parse::<u64>().is_ok().then(|| new.replace(SLOT, slot))
        })
    }

    pub fn alias(&self, old: &DataEntry) -> DataEntry {
        let mut entry = old.clone();
        rename(&self.volumes, &mut entry.alias);
        rename(&self.volumes, &mut entry.source);
        rename(&self.services, &mut entry.service);
        entry
    }

    pub(crate) fn relabel(&self, labels: &mut Map) {
        if let Some(stack) = labels.get_mut(NAMESPACE) {
            stack.clone_from(&self.stack);
        }
    }
}

pub const SLOT: &str = "{{.Task.Slot}}";

fn renamed<'a>(names: &'a Map, name: &'a str) -> &'a str {
    names.get(name).map_or(name, String::as_str)
}

fn rename(names: &Map, name: &mut String) {
    if let Some(new) = names.get(name) {
        name.clone_from(new);
    }
}
