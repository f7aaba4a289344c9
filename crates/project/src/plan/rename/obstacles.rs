//! Finds what keeps a rename from starting.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    wire::{Service, ServiceSpec, VolumeState},
};
use shoal_compose::variables::uses::environment;
use shoal_types::object::project::{LeftData, RenamePhase as Phase};

use super::{
    facts::{Facts, anonymous_prefix},
    names::{Names, SLOT},
};
use crate::model::{
    spec::{self, mounts},
    variables::values,
};

impl Facts {
    /// Returns the reasons why the rename would lose something, each with its fix.
    pub(crate) fn obstacles(&self, names: &Names) -> BTreeSet<String> {
        let (old, new) = (&self.old, &self.new);
        if self.is_copied() {
            return BTreeSet::new();
        }

        let is_begun = self.phase(new) == Some(Phase::Copying);
        let is_stopped = old.lasting().all(Service::is_held);
        let has_objects = !(new.existing.services.is_empty()
            && new.existing.secrets.is_empty()
            && new.existing.configs.is_empty()
            && new.variables.is_empty());
        let mut targets = self
            .copies(names)
            .into_iter()
            .filter_map(|(_, to)| to)
            .chain(names.volumes.values().cloned());
        let has_volumes = targets.any(|name| self.has_volume(&name));

        let mut found = BTreeSet::new();
        if new.left_for(&old.name) == Some(LeftData::Later)
            || self.phase(new) == Some(Phase::Undoing)
        {
            found.insert(format!(
                "{0} already has the data from before an undo, and may have the only copy of some writes: continue with it by shoal project -p {0} rename --undo {1}, or give those up with shoal project -p {0} rm --volumes",
                new.name, self.old.name
            ));
        } else if (has_objects && !is_begun) || (has_volumes && !(is_begun && is_stopped)) {
            found.insert(format!(
                "{0} already has services, volumes, secrets or variables: choose another name, or delete them with shoal project -p {0} rm --volumes",
                new.name
            ));
        }
        self.check_files(names, &mut found);
        self.check_volumes(names, &mut found);
        self.check_services(names, &mut found);
        self.check_references(names, &mut found);
        found
    }

    /// The next deployment must find everything under the names that the files give.
    fn check_files(&self, names: &Names, found: &mut BTreeSet<String>) {
        let (old, new) = (&self.old, &self.new);
        for ((key, before), after) in old
            .files
            .services
            .0
            .iter()
            .zip(new.files.services.0.values())
        {
            if before.environment != after.environment || before.volumes != after.volumes {
                found.insert(format!("services.{key} uses COMPOSE_PROJECT_NAME in its environment or mounts, and may not find its data: write {} there", old.name));
            }
        }
        for (key, network) in &old.files.networks {
            if !network.ipam.config.is_empty() {
                found.insert(format!("networks.{key} has a subnet, which only one network can have: deploy without it first"));
            }
        }

        let networks = old
            .existing
            .networks
            .iter()
            .filter(|network| names.networks.get(&network.id) == Some(&network.name));
        let files = old
            .existing
            .secrets
            .iter()
            .chain(&old.existing.configs)
            .map(|file| &file.spec.name);
        let files = files.filter(|name| !names.files.contains_key(*name));
        let externals = old
            .files
            .networks
            .values()
            .filter(|network| network.external.external)
            .map(|network| &network.name);
        let data = old.files.secrets.values().chain(old.files.configs.values());
        let externals: Vec<_> = externals
            .chain(
                data.filter(|file| file.external.external)
                    .map(|file| &file.name),
            )
            .collect();
        for name in networks
            .map(|network| &network.name)
            .chain(files)
            .filter(|name| !externals.contains(name))
        {
            found.insert(format!(
                "{name} has a fixed name, and belongs to {}: declare it with external: true",
                old.name
            ));
        }
    }

    fn check_volumes(&self, names: &Names, found: &mut BTreeSet<String>) {
        for (key, volume) in &self.old.files.volumes {
            let name = self.old.name_of(key, &volume.name);
            if !matches!(volume.driver.as_str(), "" | "local") && names.volumes.contains_key(&name)
            {
                found.insert(format!(
                    "volumes.{key} belongs to a plugin, and cannot be copied: give it name: {name}"
                ));
            }
        }

        for (volume, _) in self.copies(names) {
            let is_single = volume.home.is_none() && volume.copies.len() == 1;
            if volume.status != VolumeState::Ready && !is_single {
                found.insert(format!(
                    "volume {} is not ready on one node: see shoal volume ls --cluster",
                    volume.name
                ));
            }
        }
    }

    fn check_services(&self, names: &Names, found: &mut BTreeSet<String>) {
        let old = &self.old;
        let continues = self.phase(old).is_some()
            || old
                .left_for(&self.new.name)
                .is_some_and(|data| data != LeftData::Incomplete);
        if let Some(other) = old
            .hold()
            .and_then(|hold| hold.partner(&old.name))
            .filter(|_| !continues)
        {
            found.insert(format!(
                "{} is part of a rename with {other}: finish or undo that first",
                old.name
            ));
        }

        for service in &old.existing.services {
            let (spec, name) = (&service.spec, &service.spec.name);
            for source in mounts(spec).iter().map(|mount| &mount.source) {
                let is_renamed = names.volumes.contains_key(source) || source.contains(".Service.");
                if is_renamed && source.replacen(SLOT, "", 1).contains("{{") {
                    found.insert(format!("{name} mounts {source}, whose volumes cannot be listed: use no template except {SLOT}"));
                }
            }

            if old.lasting().all(|other| other.id != service.id) {
                let prefix = anonymous_prefix(service);
                if prefix.is_some_and(|prefix| {
                    self.volumes
                        .iter()
                        .any(|volume| volume.name.starts_with(&prefix))
                }) {
                    found.insert(format!("{name} has ended, and would lose its anonymous volumes: start it, or remove it with shoal service rm {name}"));
                }
                continue;
            }

            let is_stored = |id: &String| {
                id.is_empty()
                    || old
                        .variables
                        .iter()
                        .any(|v| v.id == *id && v.pattern.is_empty())
            };
            let has_old_file = DataKind::ALL.into_iter().any(|kind| {
                let mut files = spec::files(spec, kind).iter();
                files.any(|file| {
                    old.existing
                        .data(kind, file.source())
                        .is_some_and(|current| current.id != file.id())
                })
            });
            if has_old_file || !values(spec).values().all(is_stored) {
                found.insert(format!("{name} lacks the current value of a variable, secret or config: run shoal deploy first"));
            }
        }
    }

    fn shares_network(&self, spec: &ServiceSpec) -> bool {
        let mut own = self
            .old
            .existing
            .services
            .iter()
            .flat_map(|old| &old.spec.task_template.networks);
        own.any(|network| {
            spec.task_template
                .networks
                .iter()
                .any(|used| used.target == network.target)
        })
    }

    /// Finds the services that would keep using an old name.
    fn check_references(&self, names: &Names, found: &mut BTreeSet<String>) {
        for spec in self.others.iter().map(|other| &other.spec) {
            let uses_volume = mounts(spec)
                .iter()
                .any(|mount| names.volume(&mount.source).is_some());
            let uses_network = self.old.existing.networks.iter().any(|network| {
                names
                    .networks
                    .get(&network.id)
                    .is_some_and(|new| *new != network.name)
                    && spec
                        .task_template
                        .networks
                        .iter()
                        .any(|used| used.target == network.id)
            });
            if uses_volume || uses_network {
                found.insert(format!("{} uses a volume or network of {}: declare that with its full name and external: true", spec.name, self.old.name));
            }
        }

        for spec in self
            .others
            .iter()
            .chain(&self.old.existing.services)
            .map(|service| &service.spec)
        {
            // Within the project, the same text is often the name of a database or of its user.
            let is_own = self.old.existing.service(&spec.name).is_some();
            let is_foreign = !is_own && self.shares_network(spec);
            for text in environment(spec).iter().chain(spec.labels.values()) {
                for host in names
                    .services
                    .keys()
                    .chain(names.containers.keys())
                    .filter(|host| {
                        has_host(text, host)
                            || (is_foreign && is_value(text, host))
                            || (is_own && has_port(text, host))
                    })
                {
                    found.insert(format!(
                        "{} connects to {host}: use the service's short name or an alias",
                        spec.name
                    ));
                }
            }
        }
    }
}

/// Returns whether a variable's value is `host`, with or without a port.
fn is_value(entry: &str, host: &str) -> bool {
    entry
        .split_once('=')
        .is_some_and(|(_, value)| value.split(':').next() == Some(host))
}

fn has_host(text: &str, host: &str) -> bool {
    text.match_indices(host).any(|(at, _)| {
        let (before, after) = (&text[..at], &text[at + host.len()..]);
        let is_user = before.ends_with("//") && after.contains('@');
        ["//", "@", "HOST=", "forward-auth="]
            .iter()
            .any(|start| before.ends_with(start))
            && (after.is_empty() || after.starts_with([':', '/', ',']))
            && !is_user
    })
}

/// Returns whether a variable's value, or an item of its list, is `host` with a port.
fn has_port(entry: &str, host: &str) -> bool {
    let mut items = entry.split(['=', ',']).skip(1);
    items.any(|item| {
        item.split_once(':').is_some_and(|(name, port)| {
            name == host && port.starts_with(|c: char| c.is_ascii_digit())
        })
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_with_a_port_is_a_host() {
        for (text, expected) in [
            ("ADDR=shop_db:5432", true),
            ("BROKERS=other:9092,shop_db:9092", true),
            ("DATABASE=shop_db", false),
            ("LOGIN=shop_db:secret", false),
        ] {
            assert_eq!(super::has_port(text, "shop_db"), expected, "{text}");
        }
    }
}
