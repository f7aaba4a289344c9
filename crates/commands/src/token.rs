//! `shoal token`: the access tokens of the API.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use shoal_api_types::{
    client::{Client, ClientError, Filters},
    wire::{self, Time},
};
use shoal_project::{platform::local_user, text::human};
use shoal_types::{
    object::{Grant, TokenState, team::is_address},
    spec::stack_of,
};

use crate::{
    error::{CliError, Result},
    opts::{BadValue, GoDuration, TableFormat},
    output::{self, Columns, Row, table},
    session::{Session, for_each_name},
};

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print the CA certificate of --api-addr, for docker, curl and browsers
    Ca,
    /// Create a token and print it; it cannot be shown again
    Create(CreateArgs),
    /// List tokens
    #[command(visible_alias = "list")]
    Ls {
        #[command(flatten)]
        format: TableFormat,
        /// Only display IDs
        #[arg(short, long)]
        quiet: bool,
    },
    /// Revoke one or more tokens, and close their connections
    #[command(visible_aliases = ["remove", "revoke"])]
    Rm {
        #[arg(required = true, value_name = "TOKEN")]
        names: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    limits: Limits,
    /// Role of the token ("discover"|"read"|"deploy"|"admin")
    #[arg(long, value_name = "string", value_parser = ["discover", "read", "deploy", "admin"], hide_possible_values = true)]
    role: String,
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Debug, Args)]
pub(crate) struct Limits {
    /// Exception to the restrictions of the deploy role, such as exec, network=NAME or port=8080
    #[arg(long, value_name = "list")]
    allow: Vec<String>,
    /// Lifetime, such as 12h or 90d, or "never" (default: 90d for the role admin, otherwise never)
    #[arg(long, value_name = "duration", value_parser = token_lifetime)]
    expires: Option<i64>,
    /// Limit the token to these stacks, or to patterns such as 'pr-*'
    #[arg(long, alias = "project", value_name = "list", value_delimiter = ',', value_parser = stack)]
    pub(crate) stack: Vec<String>,
    /// Default and longest lifetime of the stacks of a pattern, such as 7d (default: no limit)
    #[arg(long, value_name = "duration", value_parser = lifetime)]
    stack_expires: Option<i64>,
}

/// Parses a positive duration into nanoseconds.
pub(crate) fn lifetime(text: &str) -> std::result::Result<i64, BadValue> {
    let nanos = text.parse::<GoDuration>().ok().map(i64::from);
    let nanos = nanos.filter(|nanos| *nanos > 0);
    nanos.ok_or_else(|| BadValue::new("expected a positive duration, such as 12h or 90d"))
}

fn token_lifetime(text: &str) -> std::result::Result<i64, BadValue> {
    if text == "never" {
        return Ok(wire::TokenSpec::NEVER);
    }
    lifetime(text)
        .map_err(|_| BadValue::new("expected a positive duration, such as 12h or 90d, or never"))
}

/// Rejects an empty name, which an unset shell variable produces, and which the API reads as all stacks.
pub(crate) fn stack(text: &str) -> std::result::Result<String, BadValue> {
    if text.is_empty() {
        return Err(BadValue::new("expected the name of a stack"));
    }
    Ok(text.to_owned())
}

const COLUMNS: Columns = Columns {
    kind: "*formatter.tokenContext",
    titles: &[
        ("ID", "ID"),
        ("Name", "NAME"),
        ("Role", "ROLE"),
        ("Stack", "STACK"),
        ("Allow", "ALLOW"),
        ("CreatedAt", "CREATED"),
        ("Expires", "EXPIRES"),
        ("Creator", "CREATOR"),
        ("LastUsed", "LAST USED"),
    ],
    table: "{{.Name}}\t{{.Role}}\t{{.Stack}}\t{{.CreatedAt}}\t{{.Expires}}\t{{.Allow}}\t{{.Creator}}\t{{.LastUsed}}",
};

pub(crate) async fn run(session: &Session, command: TokenCommand) -> Result {
    let api = &session.api;
    match command {
        TokenCommand::Ca => output::write(api.api_authority().await?.certificate),
        TokenCommand::Create(args) => {
            let expires_unasked = args.role == "admin" && args.limits.expires.is_none();
            output::line(create(api, args.name, args.role, args.limits).await?)?;
            if expires_unasked {
                output::note(format!(
                    "This token expires in {} days. To choose its lifetime, pass --expires DURATION or --expires never",
                    TokenState::ADMIN_LIFETIME.as_secs() / 86_400
                ));
            }
            if output::is_terminal() {
                output::note(
                    "\nStore this token now: it cannot be shown again. After \"shoal ci enable --no-token\", or with --api-addr, use it like this:\n  \
                     SHOAL_HOST=tcp://MANAGER:2376 SHOAL_TOKEN=TOKEN shoal service ls",
                );
            }
            Ok(())
        }
        TokenCommand::Ls { format, quiet } => {
            let mut tokens = api.tokens().await?;
            tokens.sort_by(|a, b| human::natural(&a.name, &b.name));
            let now = Timestamp::now();
            let rows: Vec<Row> = tokens.iter().map(|token| row(token, now)).collect();
            table::print(&format, quiet, &COLUMNS, &rows)
        }
        TokenCommand::Rm { names } => {
            if names
                .iter()
                .any(|name| name.parse::<wire::AccessToken>().is_ok())
            {
                return Err(CliError::message(
                    "expected the name of a token instead of the token itself: see shoal token ls",
                ));
            }
            for name in names.iter().filter(|name| is_address(name)) {
                output::note(format!(
                    "WARNING: this only ends the logins of {name}. To prevent new ones, use shoal team rm"
                ));
            }
            for_each_name(&names, false, |name| {
                api.remove_token(name).query("user", local_user())
            })
            .await
        }
    }
}

/// Creates a token, and returns its text.
pub(crate) async fn create(
    api: &Client,
    name: String,
    role: String,
    limits: Limits,
) -> Result<String> {
    let spec = wire::TokenSpec {
        name,
        role,
        stack: limits.stack.join(","),
        allow: limits.allow,
        user: local_user(),
        expires_in: limits.expires.unwrap_or(0),
        stack_lifetime: limits.stack_expires.unwrap_or(0),
    };
    let created = api.create_token(&spec).await.map_err(without_field)?;

    for pattern in limits.stack.iter().filter(|own| own.ends_with('*')) {
        let grant = Grant {
            stack: Some(pattern.clone()),
            ..Grant::DISCOVER
        };
        let services = api
            .services(&Filters::default(), false)
            .await
            .unwrap_or_default();
        let stacks = services
            .iter()
            .filter_map(|service| stack_of(&service.spec.labels));
        for stack in stacks
            .filter(|stack| grant.covers(stack))
            .collect::<BTreeSet<_>>()
        {
            output::note(format!(
                "WARNING: {pattern} also matches the existing stack {stack}"
            ));
        }
    }
    Ok(created.token)
}

/// Removes the name of the API field from errors about the stack and the exceptions, whose messages are written for the command line.
pub(crate) fn without_field(mut error: ClientError) -> ClientError {
    if let ClientError::Refused { body, .. } = &mut error
        && let Some(field) = body
            .field
            .take_if(|field| matches!(field.as_str(), "Allow" | "Stack"))
        && let Some(message) = body.message.strip_suffix(&format!(" ({field})"))
    {
        let end = message.len();
        body.message.truncate(end);
    }
    error
}

fn row(token: &wire::Token, now: Timestamp) -> Row {
    let expires = match token.expires_at.and_then(Time::to_jiff) {
        None => "never".to_owned(),
        Some(end) if end <= now => "expired".to_owned(),
        Some(end) => {
            let left = human::duration(end.as_second() - now.as_second());
            format!("in {}", left.to_lowercase())
        }
    };
    let stack = match token.stack_lifetime / 1_000_000_000 {
        0 => token.stack.clone(),
        seconds => format!(
            "{} (for {})",
            token.stack,
            human::duration(seconds).to_lowercase()
        ),
    };
    let last_used = match token.used_at.to_jiff() {
        None if token.creator.is_empty() => "unknown".to_owned(),
        None => "never".to_owned(),
        at => human::ago(at, now),
    };
    Row::default()
        .with("ID", &token.id)
        .with("Name", &token.name)
        .with("Role", token.role.as_str())
        .with("Stack", stack)
        .with("Allow", token.allow.join(", "))
        .with("CreatedAt", human::ago(token.created_at.to_jiff(), now))
        .with("Expires", expires)
        .with("Creator", &token.creator)
        .with("LastUsed", last_used)
}

/// Tells the user of a token that it expires soon, because a CI job never sees `shoal status`.
pub(crate) fn warn_of_expiry(caller: &shoal_api_types::wire::Identity) {
    static WARNED: std::sync::Once = std::sync::Once::new();

    let notice = jiff::Timestamp::now() + TokenState::EXPIRY_NOTICE;
    if let Some(end) = caller.expires_at
        && !is_address(&caller.name)
        && end.to_jiff().is_some_and(|end| end <= notice)
    {
        WARNED.call_once(|| {
            output::note(format!(
                "WARNING: the token {} expires at {}",
                caller.name,
                human::utc(end)
            ));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_NANOS: i64 = 86_400_000_000_000;

    #[test]
    fn a_lifetime_is_positive_and_may_be_in_days() {
        assert_eq!(lifetime("2d").ok(), Some(2 * DAY_NANOS));
        assert_eq!(lifetime("48h").ok(), Some(2 * DAY_NANOS));
        for bad in ["", "0", "0d", "-1h", "d", "9999999d", "soon"] {
            assert!(lifetime(bad).is_err(), "{bad}");
        }
    }
}
