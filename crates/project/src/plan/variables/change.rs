//! Changes stored variables, and updates the services that use them as one deployment.

use std::collections::BTreeSet;

use shoal_api_types::wire::{Service, ServiceSpec, Variable, VariableChange, VariableUpdate};
use shoal_compose::variables::{Uses, find};
use shoal_types::HistoryCause;

use crate::{
    error::Result,
    model::{
        existing::Snapshot,
        history::History,
        pre_start, spec,
        stack::Stack,
        step::{Plan, Reason, Step, Submission, Until},
        variables::{Update, bind::Layout, differs_otherwise, values},
    },
    text::human,
};

/// The state of a stack before a change.
pub(crate) struct Current {
    pub now: Snapshot,
    pub history: History,
}

impl Current {
    pub(crate) fn services(&self) -> &[Service] {
        &self.now.services
    }

    /// Returns whether an unfinished deployment has changed more than variables. Recording the
    /// running services would declare it finished.
    pub(crate) fn is_half_deployed(&self) -> bool {
        let Some(lease) = &self.history.unfinished else {
            return false;
        };
        let Some(record) = self.history.records.last() else {
            return true;
        };

        let differs = |spec: &ServiceSpec| {
            let now = self.now.service(&spec.name);
            now.is_none_or(|now| differs_otherwise(spec, &now.spec))
        };
        !lease.created.is_empty() || record.services.iter().any(differs)
    }

    /// Returns the updates of the services, and the names to record. New values have no ID yet.
    pub(crate) fn plan(
        &self,
        stack: &Stack<'_>,
        changes: &[VariableChange],
        after: &[Variable],
    ) -> Result<(Plan, Vec<String>)> {
        let recorded = self
            .history
            .records
            .last()
            .map_or(&[][..], |record| &record.services);
        let position = |service: &Service| {
            recorded
                .iter()
                .position(|spec| spec.name == service.spec.name)
        };
        let mut services: Vec<&Service> = self
            .services()
            .iter()
            .filter(|s| !pre_start::is_job(&s.spec))
            .collect();
        services.sort_by_key(|service| position(service).unwrap_or(usize::MAX));
        let specs: Vec<_> = services.iter().map(|service| &service.spec).collect();
        let layout = Layout::of(stack, &specs);

        let mut plan = Plan::default();
        let mut changes = changes.to_vec();
        changes.retain(|change| !is_deferred(change, &layout, &specs, after, &mut plan.notes));

        let (mut names, mut waits, mut used) = (Vec::new(), Vec::new(), BTreeSet::new());
        for old in services {
            let (name, short) = (&old.spec.name, layout.short_name(&old.spec));
            let own = changes
                .iter()
                .filter(|c| c.spec.service.is_empty() || c.spec.service == short);
            let own: BTreeSet<&str> = own.map(|change| change.spec.name.as_str()).collect();
            let mut spec = old.spec.clone();
            layout.update(&mut spec, Some(&old.spec), after, &own).map_err(|error| {
                error.wrap("", "\nNothing was changed. Pass --stage to leave the services to the next shoal deploy")
            })?;
            plan.notes
                .extend(precedence_notes(short, &old.spec, &spec, &changes, after));
            used.extend(values(&spec).into_keys());
            used.extend(Uses::of(&spec).replaced.into_keys());

            let is_changed = spec != old.spec;
            let is_once = spec::runs_once(&spec) || self.now.has_completed(&old.spec);
            if position(old).is_some() || (!is_once && (is_changed || recorded.is_empty())) {
                names.push(name.clone());
            }

            let wait = Step::Await(name.clone(), Until::Ready);
            if is_once {
                let differs = spec.task_template != old.spec.task_template;
                plan.notes.extend(differs.then(|| format!("{short} keeps its values until the next shoal deploy, because an update would run it again")));
            } else if is_changed {
                // The services that follow may need the database in order to start.
                let has_data = spec::mounts(&spec).iter().any(spec::holds_data);
                let mut new = Submission::new(Some(old), spec);
                if let Some(baseline) = layout.baseline(&old.spec, &new.spec, after) {
                    new.reason = Reason::between(Some(&baseline), &new.spec);
                }
                plan.steps.push(Step::Submit(Box::new(new)));
                if has_data {
                    plan.steps
                        .push(Step::Await(name.clone(), Until::usable(&old.spec)));
                }
                waits.push(wait);
            } else if self.history.unfinished.is_some() {
                waits.extend([Step::Keep(Box::new(old.clone())), wait]);
            }
        }

        plan.steps.extend(waits);
        plan.notes
            .extend(unnamed_notes(&changes, &layout, &specs, &used));
        Ok((plan, names))
    }
}

/// Returns the changes that have an effect, and those that undo them.
pub(crate) fn effective(
    update: &VariableUpdate,
    before: &[Variable],
    after: &[Variable],
) -> Update {
    let mut effective = Update::default();
    for change in &update.changes {
        let [old, new] = [before, after].map(|all| {
            let found = find(all, &change.spec.service, &change.spec.name);
            found
                .filter(|v| v.spec.service == change.spec.service && v.pattern.is_empty())
                .map(|v| (v.id.clone(), v.spec.clone()))
        });
        if old != new {
            let (restore, spec) = old.unwrap_or_else(|| (String::new(), change.spec.clone()));
            effective.apply.changes.push(change.clone());
            effective.undo.changes.push(VariableChange {
                spec,
                value: None,
                restore,
                expected: change.expected.clone(),
            });
        }
    }
    effective
}

pub(crate) fn cause(update: &VariableUpdate) -> String {
    let changes = &update.changes;
    let verb = if changes.iter().any(|change| change.value.is_some()) {
        "set"
    } else {
        "unset"
    };
    let names: Vec<_> = changes
        .iter()
        .map(|change| change.spec.name.as_str())
        .collect();
    human::ellipsis(
        &HistoryCause::Variables.describe(&format!("{verb} {}", names.join(" "))),
        60,
    )
}

/// A variable in a route or command changes nowhere until a deployment changes it everywhere.
fn is_deferred(
    change: &VariableChange,
    layout: &Layout,
    specs: &[&ServiceSpec],
    after: &[Variable],
    notes: &mut Vec<String>,
) -> bool {
    let name = &change.spec.name;
    let stored = find(after, "", name);
    let mut places = Vec::new();
    for spec in specs {
        let (uses, short) = (Uses::of(spec), layout.short_name(spec));
        let is_applied = uses.has_applied(name, stored);
        if change.spec.service == short || (change.spec.service.is_empty() && !is_applied) {
            let keys = uses.fixed.get(name).into_iter().flatten();
            places.extend(keys.map(|key| format!("{key} of {short}")));
        }
    }
    if places.is_empty() {
        return false;
    }

    let places = places.join(", ");
    notes.push(if change.spec.service.is_empty() {
        format!("WARNING: {name} changes in no service until the next shoal deploy, because it is used in {places}")
    } else {
        format!("WARNING: a value of {name} for one service does not apply to {places}")
    });
    change.spec.service.is_empty()
}

/// Says where a new value meets another one of the same name.
fn precedence_notes(
    service: &str,
    old: &ServiceSpec,
    new: &ServiceSpec,
    changes: &[VariableChange],
    after: &[Variable],
) -> Vec<String> {
    let (before, uses) = (Uses::of(old), Uses::of(new));
    let notes = changes.iter().filter(|change| change.value.is_some()).filter_map(|change| {
        let name = &change.spec.name;
        if find(after, service, name)?.spec.service != change.spec.service {
            return change.spec.service.is_empty().then(|| format!("{service} keeps its own stored {name}"));
        }
        if before.replaced.contains_key(name) {
            return None;
        }

        let is_written = before.has_own_value(old, name);
        if uses.replaced.contains_key(name) {
            return is_written.then(|| format!("{name} overrides the Compose file's value in {service} until you unset it"));
        }
        (is_written || uses.listed.contains_key(name)).then(|| {
            format!("{service} keeps the {name} that its files give it. To override that, run: shoal project env set --service {service} {name}")
        })
    });
    notes.collect()
}

/// Reports the variables that no service names, which may be misspelt.
fn unnamed_notes(
    changes: &[VariableChange],
    layout: &Layout,
    specs: &[&ServiceSpec],
    used: &BTreeSet<String>,
) -> Vec<String> {
    let set = changes.iter().filter(|change| change.value.is_some());
    let unused = set.map(|change| change.spec.name.as_str());
    let unused: Vec<_> = unused
        .filter(|name| !layout.named.contains(*name) && !used.contains(*name))
        .collect();

    let mut notes = Vec::new();
    if !unused.is_empty() {
        notes.push(format!(
            "WARNING: no service gets {}. Name it in the Compose file, or set it with --service",
            unused.join(", ")
        ));
    }
    let has_no_record = specs.iter().all(|spec| {
        let uses = Uses::of(spec);
        uses.references().is_empty() && uses.env_files.is_empty()
    });
    if has_no_record && let Some(change) = changes.iter().find(|change| change.value.is_some()) {
        notes.push(format!(
            "The last deployment recorded no uses of variables. If the files use one, as in ${{{}}} or a secret, run shoal deploy to change it there too",
            change.spec.name
        ));
    }
    notes
}
