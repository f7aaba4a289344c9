//! `shoal team add`, `ls` and `rm`.

use clap::Args;
use jiff::Timestamp;
use shoal_api_types::{
    client::Client,
    wire::{Member, MemberSpec},
};
use shoal_project::{platform::local_user, text::human};
use shoal_types::object::team::GROUP;

use super::explain;
use crate::{
    error::{CliError, Result},
    output::{self, Columns, Row, table},
    token,
};

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Exception to the restrictions of the deploy role, such as exec or port=8080
    #[arg(long, value_name = "list")]
    allow: Vec<String>,
    /// Limit the member to these projects, or to patterns such as 'acme-*'
    #[arg(short, long, alias = "stack", value_name = "list", value_delimiter = ',', value_parser = token::stack)]
    project: Vec<String>,
    /// Replace the access of an existing member, who must then sign in again
    #[arg(long)]
    replace: bool,
    /// Role of the member ("discover"|"read"|"deploy"|"admin")
    #[arg(long, value_name = "string", value_parser = ["discover", "read", "deploy", "admin"], hide_possible_values = true)]
    role: String,
    #[arg(value_name = "ADDRESS|group:NAME")]
    name: String,
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.memberContext",
    titles: &[
        ("Name", "NAME"),
        ("Role", "ROLE"),
        ("Projects", "PROJECTS"),
        ("Allow", "ALLOW"),
        ("AddedBy", "ADDED BY"),
        ("Logins", "LOGINS"),
        ("LastSeen", "LAST SEEN"),
    ],
    table: "{{.Name}}\t{{.Role}}\t{{.Projects}}\t{{.Allow}}\t{{.AddedBy}}\t{{.LastSeen}}",
};

pub(super) async fn add(api: &Client, args: AddArgs) -> Result {
    let spec = MemberSpec {
        name: args.name,
        role: args.role,
        stack: args.project.join(","),
        allow: args.allow,
    };
    let added = api
        .add_member(&spec)
        .flag("replace", args.replace)
        .query("user", local_user())
        .await
        .map_err(explain)?;
    output::line(format!(
        "Added {}:\n  {}",
        spec.name,
        added.changes.join("\n  ")
    ))
}

pub(super) async fn remove(api: &Client, names: &[String], only_plans: bool) -> Result {
    let mut errors = Vec::new();
    for name in names {
        let (call, title) = if only_plans {
            (api.member_removal(name), "Plan for")
        } else {
            (
                api.remove_member(name).query("user", local_user()),
                "Removed",
            )
        };
        match call.await {
            Ok(effects) => {
                output::line(format!(
                    "{title} {name}:\n  {}",
                    effects.changes.join("\n  ")
                ))?;
                if !effects.leftovers.is_empty() {
                    output::line(format!(
                        "\nThey may still hold:\n  - {}",
                        effects.leftovers.join("\n  - ")
                    ))?;
                }
            }
            Err(error) => errors.push(explain(error).wrap(format!("{name:.60}: "), "")),
        }
    }
    CliError::all(errors)
}

pub(super) async fn list(api: &Client, format: &str, quiet: bool) -> Result {
    let rows: Vec<_> = api
        .team()
        .await
        .map_err(explain)?
        .members
        .iter()
        .map(row)
        .collect();
    table::print(format, quiet, &COLUMNS, &rows)
}

fn row(member: &Member) -> Row {
    let spec = &member.spec;
    let seen = match member.used_at.to_jiff() {
        None if spec.name.starts_with(GROUP) => String::new(),
        None => "never".to_owned(),
        at => human::ago(at, Timestamp::now()),
    };
    Row::default()
        .with("Name", &spec.name)
        .with("Role", &spec.role)
        .with(
            "Projects",
            if spec.stack.is_empty() {
                "all"
            } else {
                &spec.stack
            },
        )
        .with("Allow", spec.allow.join(", "))
        .with("AddedBy", member.origin())
        .with("Logins", member.logins)
        .with("LastSeen", seen)
}
