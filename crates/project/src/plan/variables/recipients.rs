//! Chooses the scope and settings that take a new value only to the services that it is meant for.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{Service, Variable, VariableChange, VariableSpec};
use shoal_compose::variables::{Uses, text::Token};

use crate::{
    error::{Error, Result},
    model::{
        stack::Stack,
        variables::{bind::DEFAULT_FILE, is_service_file},
    },
};

/// The file of a value that counts as a line of `.env`, but did not come from a named file.
pub(crate) const NO_FILE: &str = "-";

pub(crate) struct Recipients<'a> {
    /// By the short name of the service.
    deployed: BTreeMap<String, Uses>,
    local: BTreeMap<String, Uses>,
    stored: &'a [Variable],
}

impl<'a> Recipients<'a> {
    pub(crate) fn of(
        stack: &Stack<'_>,
        services: &[Service],
        local: BTreeMap<String, Uses>,
        stored: &'a [Variable],
    ) -> Self {
        let named = |service: &Service| {
            (
                stack.short_name(&service.spec.name).to_owned(),
                Uses::of(&service.spec),
            )
        };
        Self {
            deployed: services.iter().map(named).collect(),
            local,
            stored,
        }
    }

    fn services(&self) -> impl Iterator<Item = (&String, &Uses)> + Clone {
        self.deployed.iter().chain(&self.local)
    }

    pub(crate) fn uses(&self) -> impl Iterator<Item = &Uses> + Clone {
        self.services().map(|(_, uses)| uses)
    }

    /// Returns the stack's own variable in exactly this scope.
    pub(crate) fn stored(&self, scope: &str, name: &str) -> Option<&'a VariableSpec> {
        let own = self.stored.iter().filter(|old| old.pattern.is_empty());
        own.map(|old| &old.spec)
            .find(|old| old.service == scope && old.name == name)
    }

    pub(crate) fn check_service(&self, stack: &Stack<'_>, scope: &str) -> Result {
        let names: BTreeSet<_> = self.services().map(|(name, _)| name.as_str()).collect();
        if scope.is_empty() || names.is_empty() || names.contains(scope) {
            return Ok(());
        }
        Err(Error::message(format!(
            "project {} has no service {scope:?}\nIts services are: {}",
            stack.0,
            Vec::from_iter(names).join(", ")
        )))
    }

    /// Returns the changes that store one value.
    pub(crate) fn assign(&self, mut change: VariableChange) -> Result<Vec<VariableChange>> {
        let new = &mut change.spec;
        let old = self.stored(&new.service, &new.name);
        if new.overrides {
            self.set_by_name(new, old)?;
            return Ok(vec![change]);
        }
        if new.service.is_empty() && self.is_for_readers(new) {
            return self.for_readers(&change);
        }

        if let Some(old) = old {
            let is_known = new.file == DEFAULT_FILE || is_service_file(&new.file, self.uses());
            if is_known
                && new.service.is_empty()
                && old.file != new.file
                && is_service_file(&old.file, self.uses())
            {
                return Err(Error::message(format!(
                    "{} is already stored from {}. To keep both values, unset it with --stage, and import {} first",
                    new.name, old.file, new.file
                )));
            }
            new.overrides = old.overrides;
            if self.uses().all(|uses| uses.position(&new.file).is_none()) {
                new.file.clone_from(&old.file);
            }
        }
        Ok(vec![change])
    }

    /// A value that is set by name keeps going to the services that have the variable.
    fn set_by_name(&self, new: &mut VariableSpec, old: Option<&VariableSpec>) -> Result {
        let name = &new.name;
        let is_interpolated = self
            .uses()
            .any(|uses| uses.interpolated(|_| true).contains(name));
        let mut listed = self
            .uses()
            .find_map(|uses| uses.listed.get(name))
            .map(String::as_str);

        if new.service.is_empty() && is_interpolated {
            new.overrides = old.is_some_and(|old| old.overrides);
            // A variable without a file would go to all services once nothing refers to it.
            listed = listed
                .filter(|file| !is_service_file(file, self.uses()))
                .or(Some(NO_FILE));
        } else if new.service.is_empty() {
            self.check_aliases(name)?;
        }

        let earlier = old
            .map(|old| old.file.as_str())
            .filter(|file| !file.is_empty());
        earlier
            .or(listed)
            .unwrap_or_default()
            .clone_into(&mut new.file);
        Ok(())
    }

    /// `PW: ${OTHER_PW}` says that this service has a password of its own.
    fn check_aliases(&self, name: &str) -> Result {
        for (service, uses) in self.services() {
            let uses = self.deployed.get(service).unwrap_or(uses);
            if let Some([Token::Open(other), Token::Text(_), Token::Close]) =
                uses.computed.get(name).map(Vec::as_slice)
                && other.name != name
            {
                return Err(Error::message(format!(
                    "{service} takes its {name} from {0}: set {0}, or choose the services with --service",
                    other.name
                )));
            }
        }
        Ok(())
    }

    /// Returns whether a line of a service's env file would reach others if the project had it.
    fn is_for_readers(&self, new: &VariableSpec) -> bool {
        let (name, file) = (&new.name, &new.file);
        // A running service keeps its source, which may have been given as `--env-file`.
        let takes_it = |uses: &Uses| uses.references().contains(name) && !uses.local.contains(name);
        if self.stored("", name).is_some_and(|old| old.file == *file)
            && self.deployed.values().any(takes_it)
        {
            return false;
        }

        let mut others = self.stored.iter().map(|other| &other.spec);
        let is_stored_otherwise = others
            .any(|other| other.name == *name && other.service.is_empty() != (other.file == *file));
        // A file that no deployed service reads would count as `.env`.
        let is_unread = self
            .deployed
            .values()
            .all(|uses| uses.position(file).is_none())
            && self
                .deployed
                .values()
                .any(|uses| uses.position(DEFAULT_FILE).is_some());

        is_service_file(file, self.uses())
            && (is_stored_otherwise
                || is_unread
                || self
                    .uses()
                    .any(|uses| uses.interpolated(|other| other == file).contains(name)))
    }

    /// Stores a line of an env file for each service that takes its value from that file.
    fn for_readers(&self, change: &VariableChange) -> Result<Vec<VariableChange>> {
        let VariableSpec { name, file, .. } = &change.spec;
        let mut changes = BTreeMap::new();
        for (service, uses) in self.services() {
            let stored = [service.as_str(), ""].map(|scope| self.stored(scope, name));
            let mut rivals = stored
                .iter()
                .flatten()
                .map(|old| &old.file)
                .chain(uses.listed.get(name));
            let position = uses.position(file);
            if position.is_none() || rivals.any(|other| uses.position(other) > position) {
                continue;
            }
            if uses.interpolated(|other| other == file).contains(name) {
                return Err(Error::message(format!(
                    "{service} has {name} from {file}, and also uses ${{{name}}}. To give both this value, pass --service {service}"
                )));
            }

            let mut own = change.clone();
            own.spec.service.clone_from(service);
            own.spec.overrides = stored[0].is_some_and(|old| old.overrides);
            changes.insert(service, own);
        }

        let replaced = self.stored("", name).filter(|old| old.file == *file);
        let removal = replaced.map(|old| VariableChange {
            spec: old.clone(),
            ..VariableChange::default()
        });
        Ok(changes.into_values().chain(removal).collect())
    }
}
