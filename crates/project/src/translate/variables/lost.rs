//! Refuses a deployment from a machine that lacks a variable that the running services have.

use std::collections::BTreeSet;

use shoal_api_types::wire::ServiceSpec;
use shoal_compose::{
    Loaded,
    stored::is_local,
    variables::{
        Uses, find, text,
        uses::{entry, environment, key_of},
    },
};

/// The keys that are often set for a single deployment, as in `TAG=v2 shoal deploy`.
const RELEASE_KEYS: [&str; 3] = ["build", "deploy", "image"];

/// What the deployed services say about the origin of their values.
pub(crate) struct Earlier {
    /// The variables that came from the deploying machine. A renamed service needs them too.
    local: BTreeSet<String>,
    /// Any value may have come from a variable, as after `shoal migrate`.
    is_unknown: bool,
}

impl Earlier {
    pub(crate) fn of(deployed: &[&ServiceSpec]) -> Self {
        let all = || deployed.iter().map(|spec| Uses::of(spec));
        Self {
            local: all().flat_map(|uses| uses.local).collect(),
            is_unknown: all().all(|uses| uses.references().is_empty() && uses.env_files.is_empty()),
        }
    }

    /// Reports the values that `service` would lose if `new` replaced `old`.
    pub(crate) fn check(
        &self,
        loaded: &mut Loaded,
        service: &str,
        new: &ServiceSpec,
        old: Option<&ServiceSpec>,
    ) {
        let mut lost = Uses::of(new).references();
        lost.retain(|name| {
            !is_local(name)
                && loaded.local_variable(name).is_none()
                && find(loaded.stored(), service, name).is_none()
                && self.had_value(loaded, name, new, old)
        });
        lost.extend(old.iter().flat_map(|old| self.lost_lines(loaded, new, old)));
        lost.retain(|name| !loaded.report.variables.dropped.contains(name));
        if lost.is_empty() {
            return;
        }

        let names = Vec::from_iter(lost);
        loaded.report.problem(&["services", service], format!(
            "would lose {}, which this machine does not set. Deploy with the env file, or store each value with shoal project env set. If the loss is intended, pass --unset {}",
            names.join(", "),
            names.join(",")
        ));
    }

    /// Returns whether a running value depends on the variable `name`, which is not set now.
    fn had_value(
        &self,
        loaded: &Loaded,
        name: &str,
        new: &ServiceSpec,
        old: Option<&ServiceSpec>,
    ) -> bool {
        let (uses, was_local) = (Uses::of(new), self.local.contains(name));
        let is_blank = loaded.report.is_unset(name) || uses.passed.contains(name);
        let mut fixed = uses.fixed.get(name).cloned().unwrap_or_default();
        // Host paths keep the home directory of their first deployment.
        if name == "HOME" && !loaded.report.home_sources.is_empty() {
            fixed.remove("volumes");
        }
        let is_release = loaded.stored().is_empty()
            && fixed.iter().all(|key| RELEASE_KEYS.contains(&key.as_str()));
        // The earlier values outside the environment are not recorded, so they cannot be compared.
        let loses_fixed = !fixed.is_empty() && (is_blank || !(loaded.has_env_file() || is_release));
        if was_local && (loses_fixed || uses.steps.contains(name)) {
            return true;
        }

        let mut keys = uses
            .computed
            .iter()
            .filter(|(_, tokens)| text::expressions(tokens).any(|used| used.name == name))
            .map(|(key, _)| key)
            .chain(uses.passed.get(name));
        let Some(old) = old else {
            return was_local && keys.next().is_some();
        };

        let changes_entry = keys.any(|key| {
            entry(old, key).is_some_and(|value| !value.is_empty() && entry(new, key) != Some(value))
        });
        let changes_command = is_blank
            && (fixed.contains("command") || fixed.contains("entrypoint"))
            && command(old) != command(new);
        let is_new = !Uses::of(old).references().contains(name);
        (changes_entry && (was_local || self.is_unknown || (is_new && is_blank)))
            || (changes_command && self.is_unknown)
    }

    /// Returns the entries from env files that are missing or empty. Removing one line is an
    /// ordinary edit.
    fn lost_lines(&self, loaded: &Loaded, new: &ServiceSpec, old: &ServiceSpec) -> Vec<String> {
        let (before, uses, found) = (Uses::of(old), Uses::of(new), &loaded.report.variables);
        let is_gone = |file: &String| {
            let had_one_line = before
                .listed
                .values()
                .filter(|other| *other == file)
                .count()
                == 1;
            uses.env_files.contains(file)
                && (found.missing.contains_key(file)
                    || (found.empty.contains(file) && !had_one_line))
        };

        let keys = environment(old).iter().map(|entry| key_of(entry));
        let lost = keys.filter(|key| {
            let is_absent = entry(new, key).is_none();
            match before.listed.get(*key) {
                Some(file) => {
                    let falls_back =
                        uses.listed.contains_key(*key) && !uses.replaced.contains_key(*key);
                    is_gone(file) && (is_absent || falls_back)
                }
                None => self.is_unknown && is_absent && uses.env_files.iter().any(is_gone),
            }
        });
        lost.map(str::to_owned).collect()
    }
}

fn command(spec: &ServiceSpec) -> Option<(&[String], &[String])> {
    let container = spec.task_template.container_spec.as_ref()?;
    Some((&container.command, &container.args))
}
