//! Decides which services get a stored variable, and edits their specs.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    convert::options,
    wire::{File, FileReference, ServiceSpec, Variable, VariableSpec},
};
use shoal_compose::variables::{
    applying,
    text::{self, Expression},
    text_of,
    uses::{Original, Uses, entry, environment, key_of},
};
use shoal_types::variable::{PLACEHOLDER, TARGET, target};

use crate::{
    error::{Error, Result},
    model::{
        spec::{self, IMAGE, holds_data, mounts},
        stack::Stack,
    },
};

pub const DEFAULT_FILE: &str = ".env";
/// The images that keep data even without a volume in the Compose file.
const DATABASES: &str = "mariadb memcached mongo mysql postgres rabbitmq redis valkey";

/// Returns the reference that gives a placeholder its value.
pub(crate) fn reference(variable: &Variable) -> FileReference {
    FileReference {
        file: Some(File {
            name: target(&variable.spec.name),
            uid: "0".to_owned(),
            gid: "0".to_owned(),
            mode: 0o444,
        }),
        secret_id: variable.id.clone(),
        secret_name: variable.secret_name.clone(),
        ..FileReference::default()
    }
}

/// The facts about a whole stack that decide where a variable goes.
#[derive(Debug, Default)]
pub struct Layout {
    prefix: String,
    /// The variables and entries that any service names.
    pub named: BTreeSet<String>,
    pub env_files: BTreeSet<String>,
    /// The services that get a variable that no service names.
    applications: BTreeSet<String>,
    /// The variables that the Compose files refer to, as in `${KEY}`.
    interpolated: BTreeSet<String>,
    /// The services that have a stored value as an entry, each with the name of its secret.
    holders: BTreeSet<(String, String)>,
    /// The variables that any service is [kept from getting](Uses::withheld).
    withheld: BTreeSet<String>,
}

impl Layout {
    pub fn of(stack: &Stack<'_>, specs: &[&ServiceSpec]) -> Self {
        let mut layout = Self {
            prefix: stack.scope(""),
            ..Self::default()
        };
        let mut has_readers = false;
        for spec in specs {
            let uses = Uses::of(spec);
            let keys = environment(spec).iter().map(|entry| key_of(entry));
            let written = keys.filter(|key| uses.original(spec, key) != Original::Absent);
            layout.named.extend(written.map(str::to_owned));
            layout.named.extend(uses.references());
            layout.interpolated.extend(uses.interpolated(|_| true));
            layout.named.extend(uses.listed.into_keys());
            layout.withheld.extend(uses.withheld);
            for file in spec::files(spec, DataKind::Secret) {
                let name = file.target().strip_prefix(TARGET);
                if name.is_some_and(|name| uses.replaced.contains_key(name)) {
                    layout
                        .holders
                        .insert((spec.name.clone(), file.source().to_owned()));
                }
            }

            let built = format!("{}-{}", stack.0, layout.short_name(spec)).to_lowercase();
            if specs.len() == 1
                || spec.labels.get(IMAGE) == Some(&built)
                || !is_database(spec, specs)
            {
                layout.applications.insert(spec.name.clone());
                has_readers |= uses.env_files.iter().any(|file| file == DEFAULT_FILE);
            }
            layout.env_files.extend(uses.env_files);
        }

        // With `env_file`, the project has said where new variables go.
        if has_readers {
            layout.applications.clear();
        }
        layout
    }

    /// Returns the layouts before and after a deployment that replaces `old` with `new`.
    pub(crate) fn of_deployment(
        stack: &Stack<'_>,
        old: &[&ServiceSpec],
        new: &[&ServiceSpec],
    ) -> [Self; 2] {
        let mut before = Self::of(stack, if old.is_empty() { new } else { old });
        let mut after = Self::of(stack, new);
        after.holders.clone_from(&before.holders);

        let is_added = |name: &&String| old.iter().all(|spec| spec.name != **name);
        before
            .applications
            .extend(after.applications.iter().filter(is_added).cloned());
        [before, after]
    }

    /// Keeps out of `spec` the variables that it would get only because the project no longer says
    /// where they go. `old` is its deployed spec. Returns their names.
    pub(crate) fn withhold(
        &self,
        before: &Self,
        old: Option<&ServiceSpec>,
        spec: &mut ServiceSpec,
        stored: &[Variable],
    ) -> BTreeSet<String> {
        let (mut uses, had) = (Uses::of(spec), old.map(Uses::of).unwrap_or_default());
        let gained = stored
            .iter()
            .map(|variable| &variable.spec)
            .filter(|variable| {
                variable.service.is_empty()
                    && !had.replaced.contains_key(&variable.name)
                    && !uses.env_files.contains(&variable.file)
                    && entry(spec, &variable.name).is_none()
                    && self.adds(spec, &uses, variable)
                    && (before.withheld.contains(&variable.name)
                        || !before.adds(spec, &uses, variable))
            });

        uses.withheld = gained.map(|variable| variable.name.clone()).collect();
        uses.store(spec);
        &uses.withheld - &had.withheld
    }

    pub fn short_name<'a>(&self, spec: &'a ServiceSpec) -> &'a str {
        spec.name.strip_prefix(&self.prefix).unwrap_or(&spec.name)
    }

    /// Returns the env file that the variable counts as a line of.
    pub(crate) fn file_of<'a>(&self, variable: &'a VariableSpec) -> &'a str {
        if self.env_files.contains(&variable.file) {
            &variable.file
        } else {
            DEFAULT_FILE
        }
    }

    /// Like [`Self::bind`], but the tasks of the `running` spec stay if they already have all
    /// values. Their environment then keeps them as text.
    pub fn update(
        &self,
        spec: &mut ServiceSpec,
        running: Option<&ServiceSpec>,
        stored: &[Variable],
        names: &BTreeSet<&str>,
    ) -> Result {
        self.bind(spec, stored, names)?;
        let Some(running) = running else {
            return Ok(());
        };

        let applying = applying(stored, self.short_name(running));
        let own = names.iter().filter_map(|name| applying.get(name));
        let inline: Vec<_> = own
            .filter_map(|variable| as_text(variable, running))
            .collect();
        let mut kept = spec.clone();
        self.bind(
            &mut kept,
            &inline,
            &inline.iter().map(|v| v.spec.name.as_str()).collect(),
        )?;

        let container = kept.container_mut();
        keep_order(environment(running), &mut container.env);
        keep_order(
            spec::files(running, DataKind::Secret),
            &mut container.secrets,
        );
        if container.env == environment(running) {
            *spec = kept;
        }
        Ok(())
    }

    /// Returns the spec that a plan compares `new` with: `running`, but with the secrets that only
    /// take the place of equal text.
    pub(crate) fn baseline(
        &self,
        running: &ServiceSpec,
        new: &ServiceSpec,
        stored: &[Variable],
    ) -> Option<ServiceSpec> {
        let applying = applying(stored, self.short_name(running));
        let is_unchanged = |name: &&str| {
            let variable = applying.get(name);
            variable
                .and_then(|variable| as_text(variable, running))
                .is_some_and(|text| {
                    let mut spec = running.clone();
                    self.bind(&mut spec, &[text], &[*name].into()).is_ok()
                        && environment(&spec) == environment(running)
                })
        };
        let files = spec::files(new, DataKind::Secret).iter();
        let names = files.filter_map(|file| file.target().strip_prefix(TARGET));
        let names: BTreeSet<_> = names.filter(is_unchanged).collect();

        let mut baseline = (!names.is_empty()).then(|| running.clone())?;
        self.bind(&mut baseline, stored, &names).ok()?;
        Some(baseline)
    }

    /// Gives `spec` the values that `stored` has for `names`. A name without one is unset.
    pub fn bind(
        &self,
        spec: &mut ServiceSpec,
        stored: &[Variable],
        names: &BTreeSet<&str>,
    ) -> Result {
        let (service, mut uses) = (self.short_name(spec).to_owned(), Uses::of(spec));
        let applying = applying(stored, &service);
        let before = spec.container_mut().clone();
        for name in names {
            let variable = applying.get(name).copied();
            if variable.is_none() {
                uses.withheld.remove(*name);
            }
            let bound = self
                .bind_entry(spec, &mut uses, name, variable)
                .and_then(|()| bind_parts(spec, &mut uses, name, variable))
                .and_then(|()| bind_files(spec, &uses, name, variable));
            bound.map_err(|place| {
                Error::message(format!(
                    "service {service} needs a value of {name} for {place}"
                ))
            })?;
        }

        // One variable can replace the placeholder of another.
        let container = spec.container_mut();
        let text = container.env.join("\0");
        let starts = text.split(PLACEHOLDER).skip(1);
        let used: BTreeSet<&str> = starts
            .filter_map(|rest| Some(rest.split_once('}')?.0))
            .collect();
        let is_used = |name: &str| used.contains(name);
        container.secrets.retain(|file| {
            let name = file.target().strip_prefix(TARGET);
            name.is_none_or(|name| is_used(name) && !names.contains(name))
        });
        let used = names.iter().filter(|name| is_used(name));
        container.secrets.extend(
            used.filter_map(|name| applying.get(name).copied())
                .map(reference),
        );

        // A deployment sorts both lists. Only a changed one is sorted, as that replaces the tasks.
        container.env.sort();
        container
            .secrets
            .sort_by(|a, b| (a.source(), a.target()).cmp(&(b.source(), b.target())));
        keep_order(&before.env, &mut container.env);
        keep_order(&before.secrets, &mut container.secrets);

        let references = uses.references();
        uses.local
            .retain(|name| references.contains(name) && !names.contains(name.as_str()));
        uses.store(spec);
        Ok(())
    }

    /// Adds, replaces or restores the entry that has the variable's own name.
    fn bind_entry(
        &self,
        spec: &mut ServiceSpec,
        uses: &mut Uses,
        name: &str,
        variable: Option<&Variable>,
    ) -> Result<(), String> {
        if let Some(variable) = variable.filter(|v| self.has_entry(spec, uses, v)) {
            uses.replaced
                .insert(name.to_owned(), uses.original(spec, name));
            uses.computed.remove(name);
            let is_stored = |file: &String| file == self.file_of(&variable.spec);
            if !variable.spec.service.is_empty() || uses.env_files.iter().any(is_stored) {
                uses.listed.remove(name);
            }
            set_entry(spec, name, Some(format!("{name}={}", text_of(variable))));
            return Ok(());
        }

        let restored = match uses.replaced.remove(name) {
            None => return Ok(()),
            Some(Original::Absent) => uses.passed.get(name).cloned(),
            Some(Original::Literal(value)) => Some(format!("{name}={value}")),
            Some(Original::Computed) => return Err("an entry that its files compute".to_owned()),
        };
        uses.listed.remove(name);
        set_entry(spec, name, restored);
        Ok(())
    }

    fn has_entry(&self, spec: &ServiceSpec, uses: &Uses, stored: &Variable) -> bool {
        let (variable, name) = (&stored.spec, &stored.spec.name);
        let is_scoped = !variable.service.is_empty();
        // A value for `${PORT}` is not meant for every entry that happens to have that name.
        let overrides = variable.overrides
            && (is_scoped
                || !self.interpolated.contains(name)
                || self
                    .holders
                    .contains(&(spec.name.clone(), stored.secret_name.clone())));

        if uses.original(spec, name) != Original::Absent {
            return overrides && uses.has_own_value(spec, name);
        }
        if uses.passed.contains(name) {
            return true;
        }
        if let Some(file) = uses.listed.get(name) {
            return is_scoped
                || overrides
                || uses.position(self.file_of(variable)) >= uses.position(file);
        }

        (is_scoped && !uses.files.values().any(|other| other == name))
            || (self.adds(spec, uses, variable) && !uses.withheld.contains(name))
    }

    /// Returns whether the service gets a variable that it does not name.
    fn adds(&self, spec: &ServiceSpec, uses: &Uses, variable: &VariableSpec) -> bool {
        let is_new = variable.file.is_empty() && !self.named.contains(&variable.name);
        uses.position(self.file_of(variable)).is_some()
            || (is_new && self.applications.contains(&spec.name))
    }

    /// Returns the names of the `stored` variables that the service gets only with its next deployment.
    pub fn pending<'a>(&self, spec: &ServiceSpec, stored: &'a [Variable]) -> BTreeSet<&'a str> {
        let own = applying(stored, self.short_name(spec)).into_values();
        let (mut pending, mut groups) = (BTreeSet::new(), vec![own.collect::<Vec<_>>()]);
        // Binding takes time for the whole spec, so a group that changes nothing is tested only once.
        while let Some(group) = groups.pop() {
            match group[..] {
                _ if !self.is_any_pending(spec, stored, &group) => {}
                [own] => pending.extend([own.spec.name.as_str()]),
                _ => groups.extend(
                    group
                        .chunks(group.len().div_ceil(16).max(1))
                        .map(<[_]>::to_vec),
                ),
            }
        }
        pending
    }

    fn is_any_pending(&self, spec: &ServiceSpec, stored: &[Variable], group: &[&Variable]) -> bool {
        let (uses, mut bound) = (Uses::of(spec), spec.clone());
        let names = group.iter().map(|own| own.spec.name.as_str()).collect();
        let is_unapplied = |own: &&Variable| {
            own.spec.service.is_empty()
                && uses.fixed.contains_key(&own.spec.name)
                && !uses.has_applied(&own.spec.name, Some(own))
        };
        self.update(&mut bound, Some(spec), stored, &names).is_err()
            || bound.task_template != spec.task_template
            || group.iter().any(is_unapplied)
    }
}

/// Returns the variable without its secret, if `running` has its value only as text.
fn as_text(variable: &Variable, running: &ServiceSpec) -> Option<Variable> {
    let found = variable
        .occurrences
        .iter()
        .find(|found| found.service == running.name)?;
    let (mut files, own) = (
        spec::files(running, DataKind::Secret).iter(),
        target(&variable.spec.name),
    );
    if files.any(|file| file.target() == own) {
        return None;
    }

    let range = usize::try_from(found.start).ok()?..usize::try_from(found.end).ok()?;
    Some(Variable {
        value: Some(entry(running, &found.key)?.get(range)?.to_owned()),
        secret_name: String::new(),
        ..variable.clone()
    })
}

/// Replaces the variable within other entries, such as the password in a URL.
fn bind_parts(
    spec: &mut ServiceSpec,
    uses: &mut Uses,
    name: &str,
    variable: Option<&Variable>,
) -> Result<(), String> {
    let value = |used: &Expression| {
        let given = variable.filter(|v| !(v.is_empty && used.operator.starts_with(':')));
        given.map(text_of).or_else(|| used.default.clone())
    };

    for (key, tokens) in &mut uses.computed {
        if text::expressions(tokens).any(|used| used.name == name) {
            let old = entry(spec, key).unwrap_or_default();
            let replaced = text::replace(old, tokens, name, &value);
            let (new, new_tokens) = replaced.ok_or_else(|| format!("environment.{key}"))?;
            *tokens = new_tokens;
            set_entry(spec, key, Some(format!("{key}={new}")));
        }
    }
    Ok(())
}

/// A secret that already has the value stays, so importing `.env` does not restart the database.
fn bind_files(
    spec: &mut ServiceSpec,
    uses: &Uses,
    name: &str,
    variable: Option<&Variable>,
) -> Result<(), String> {
    for file in &mut spec.container_mut().secrets {
        if uses
            .files
            .get(file.target())
            .is_none_or(|other| other != name)
        {
            continue;
        }

        let variable = variable.filter(|variable| !variable.is_empty);
        let variable = variable.ok_or_else(|| format!("the secret {}", file.target()))?;
        if !variable.secret_name.is_empty() && !variable.copies.contains(&file.secret_id) {
            file.secret_id.clone_from(&variable.id);
            file.secret_name.clone_from(&variable.secret_name);
        }
    }
    Ok(())
}

fn set_entry(spec: &mut ServiceSpec, key: &str, entry: Option<String>) {
    let env = &mut spec.container_mut().env;
    env.retain(|other| key_of(other) != key);
    env.extend(entry);
}

fn keep_order<T: Clone + PartialEq>(old: &[T], new: &mut [T]) {
    if old.len() == new.len() && old != new && old.iter().all(|item| new.contains(item)) {
        new.clone_from_slice(old);
    }
}

/// Returns whether the service has a database's image, or data that no routed service shares.
fn is_database(spec: &ServiceSpec, all: &[&ServiceSpec]) -> bool {
    let routed = all
        .iter()
        .filter(|other| options::route_labels(&other.labels).next().is_some());
    let shared: Vec<_> = routed
        .flat_map(|other| mounts(other))
        .map(|mount| &mount.source)
        .collect();
    let repository = spec.image().rsplit('/').next().unwrap_or_default();
    let repository = repository.split([':', '@']).next().unwrap_or_default();

    DATABASES.split(' ').any(|name| name == repository)
        || mounts(spec)
            .iter()
            .any(|m| holds_data(m) && !m.read_only && !shared.contains(&&m.source))
}
