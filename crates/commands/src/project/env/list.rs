//! `shoal project env ls`.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use shoal_api_types::wire::{ServiceSpec, Variable};
use shoal_project::{
    model::{
        pre_start,
        variables::{Layout, Uses, applying, values},
    },
    text::human,
};

use crate::{
    error::{CliError, Result},
    output::{
        self,
        table::{self, Columns, Row},
    },
    project::Project,
};

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Format the output with "table", "json" or a Go template
    #[arg(long, value_name = "string")]
    format: Option<String>,
    /// Only display names
    #[arg(short, long)]
    quiet: bool,
}

const COLUMNS: Columns = Columns {
    kind: "*project.variableContext",
    titles: &[
        ("Name", "NAME"),
        ("Value", "VALUE"),
        ("Scope", "SCOPE"),
        ("Services", "SERVICES"),
        ("Updated", "UPDATED"),
    ],
    table: "{{.Name}}\t{{.Value}}\t{{.Scope}}\t{{.Services}}\t{{.Updated}}",
};
const PENDING: &str = " (pending)";

pub(super) async fn run(project: &Project<'_>, args: &ListArgs) -> Result {
    let stack = project.stack();
    let services = project.session.api.services(&stack.filters(), false);
    let (mut stored, services) = tokio::try_join!(crate::project::env::stored(project), async {
        services.await.map_err(CliError::from)
    })?;
    if stored.is_empty() && services.is_empty() {
        output::note(format!(
            "{} is not deployed, and has no stored variables",
            project.name
        ));
    }

    stored.sort_by(|a, b| (&a.spec.name, &a.spec.service).cmp(&(&b.spec.name, &b.spec.service)));
    if args.quiet {
        stored.dedup_by(|a, b| a.spec.name == b.spec.name);
        return stored
            .iter()
            .try_for_each(|variable| output::line(&variable.spec.name));
    }

    let mut specs: Vec<_> = services
        .iter()
        .map(|s| &s.spec)
        .filter(|s| !pre_start::is_job(s))
        .collect();
    specs.sort_by(|a, b| a.name.cmp(&b.name));
    let layout = Layout::of(&stack, &specs);
    let users: Vec<_> = specs
        .iter()
        .map(|spec| User::of(&layout, spec, &stored))
        .collect();
    let (mut rows, mut is_pending) = (Vec::new(), false);
    for variable in &stored {
        let users = users.iter().filter_map(|user| user.describe(variable));
        let users = users.collect::<Vec<_>>().join(", ");
        is_pending |= users.contains(PENDING);

        let hidden = if variable.is_empty {
            "(empty)"
        } else {
            "(hidden)"
        };
        let scope = format!("{} {}", variable.pattern, variable.spec.service);
        let scope = scope.trim();
        rows.push(
            Row::default()
                .with("Name", &variable.spec.name)
                .with("Value", variable.value.as_deref().unwrap_or(hidden))
                .with("Scope", if scope.is_empty() { "project" } else { scope })
                .with("Services", users)
                .with(
                    "Updated",
                    human::ago(variable.updated_at.to_jiff(), jiff::Timestamp::now()),
                ),
        );
    }
    table::print(
        args.format.as_deref().unwrap_or_default(),
        false,
        &COLUMNS,
        &rows,
    )?;

    if is_pending {
        output::note(
            "A pending service gets the stored value with the next shoal deploy. It may already have the same value from your files",
        );
    }
    for (spec, user) in specs.into_iter().zip(&users) {
        let service = user.service;
        for name in values(spec)
            .keys()
            .filter(|name| !user.applying.contains_key(name.as_str()))
        {
            output::note(format!(
                "{service} keeps the unset {name} until the next shoal deploy"
            ));
        }
    }
    Ok(())
}

/// A service, with the names of its variables.
struct User<'a> {
    service: &'a str,
    applying: BTreeMap<&'a str, &'a Variable>,
    pending: BTreeSet<&'a str>,
    used: BTreeSet<String>,
}

impl<'a> User<'a> {
    fn of(layout: &Layout, spec: &'a ServiceSpec, stored: &'a [Variable]) -> Self {
        let uses = Uses::of(spec);
        Self {
            service: layout.short_name(spec),
            applying: applying(stored, layout.short_name(spec)),
            pending: layout.pending(spec, stored),
            used: uses
                .references()
                .into_iter()
                .chain(uses.replaced.into_keys())
                .collect(),
        }
    }

    /// Describes the service if it has the variable, or will get it.
    fn describe(&self, variable: &Variable) -> Option<String> {
        let (service, name) = (self.service, variable.spec.name.as_str());
        match self.applying.get(name)?.spec == variable.spec {
            true if self.pending.contains(name) => Some(format!("{service}{PENDING}")),
            true if self.used.contains(name) => Some(service.to_owned()),
            _ => None,
        }
    }
}
