//! The names and labels of a fork's objects.

use std::{collections::BTreeMap, path::Path};

use sha2::{Digest, Sha256};

use super::{Fork, Labels, Refusal};
use crate::{
    ServiceId,
    anonymous::ID_DIGITS,
    spec::{Protect, STACK_LABEL, check_stack_name},
};

/// The longest name of a directory, and therefore of a volume.
const MAX_NAME: usize = 255;

impl Fork {
    /// Returns whether an object's name has the fork's prefix.
    pub fn owns(&self, name: &str) -> bool {
        unscoped(&self.name, name).is_some()
    }

    /// Returns the fork's name for a service, network, volume, secret or config.
    /// Only the start changes, so a template and its results are renamed alike.
    pub fn rename(&self, name: &str) -> String {
        match unscoped(&self.source, name) {
            _ if self.owns(name) => name.to_owned(),
            Some(short) => format!("{}_{short}", self.name),
            None => format!("{}__{name}", self.name),
        }
    }

    /// Returns the stack that the fork's service `name` was copied from, and its name there.
    pub fn original(&self, name: &str) -> (&str, String) {
        let short = unscoped(&self.name, name).unwrap_or(name);
        let foreign = short.strip_prefix('_').unwrap_or_default();
        let included = self
            .setup
            .include
            .iter()
            .filter(|stack| unscoped(stack, foreign).is_some());
        match included.max() {
            Some(stack) => (stack, foreign.to_owned()),
            None => (&self.source, format!("{}_{short}", self.source)),
        }
    }

    /// Returns the name of the volume that has the copy of a host path.
    pub fn path_volume(&self, root: &Path) -> String {
        // A client on Windows must derive the same name.
        let text = root.to_string_lossy().replace('\\', "/");
        let parts: Vec<_> = text
            .split('/')
            .filter(|part| !matches!(*part, "" | "."))
            .collect();
        let base = parts.last().copied().unwrap_or_default();
        let base = base.replace(|c: char| !c.is_ascii_alphanumeric(), "-");

        format!(
            "{}_{base:.40}.path-{:016x}",
            self.name,
            digest(&parts.join("/"))
        )
    }

    /// Checks that the source's objects of one kind get new, distinct and valid names.
    pub fn check_names<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Result<(), Refusal> {
        let named = |why: String| {
            Refusal::new(
                "Name",
                format_args!("be named {}, because {why}", self.name),
                "choose another name",
            )
        };
        if check_stack_name(&self.name).is_err() {
            return Err(named("that is not a valid name for a stack".to_owned()));
        }

        let [own, source] = [&self.name, &self.source].map(|stack| stack.to_lowercase() + "_");
        if source.starts_with(&own) || own.starts_with(&source) {
            return Err(named(format!(
                "its objects could be mistaken for those of {}",
                self.source
            )));
        }

        let mut seen = BTreeMap::new();
        for name in names {
            let new = self.rename(name);
            if new == name {
                return Err(named(format!("{} uses {name}", self.source)));
            }
            if new.len() > MAX_NAME {
                return Err(named(format!(
                    "{new} would have more than {MAX_NAME} characters"
                )));
            }
            if let Some(other) = seen.insert(new, name).filter(|other| *other != name) {
                let action = format_args!("distinguish {other} from {name}");
                return Err(Refusal::new("Name", action, "rename one of them"));
            }
        }
        Ok(())
    }

    /// Makes an object a member of the fork, without backups or replicas.
    pub fn relabel(&self, labels: &mut Labels) {
        labels.retain(|label, _| !Protect::is_label(label));
        labels.insert(STACK_LABEL.to_owned(), self.name.clone());
        if let Some(project) = labels.get_mut("com.docker.compose.project") {
            project.clone_from(&self.name);
        }
    }
}

/// Returns the ID for the copy of a service. Anonymous volumes are named after the end of the ID,
/// which is kept so that [`Fork::rename`] applies to them too.
pub fn service_id(source: ServiceId, random: ServiceId) -> ServiceId {
    let at = source.as_str().len() - ID_DIGITS;
    let joined = [&random.as_str()[..at], &source.as_str()[at..]].concat();
    joined.parse().expect("both parts come from valid IDs")
}

pub(super) fn unscoped<'a>(stack: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(stack)?.strip_prefix('_')
}

pub(super) fn digest(text: &str) -> u64 {
    let bytes = Sha256::digest(text);
    u64::from_be_bytes(std::array::from_fn(|n| bytes[n]))
}
