//! Decides what the values that a user gives change.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{Service, Variable, VariableChange, VariableSpec};
use shoal_compose::{
    stored::{INDIRECT, TESTED, is_local},
    variables::{Uses, find},
};
use shoal_types::variable::{MAX_NAME, is_name};

use super::recipients::{NO_FILE, Recipients};
use crate::{
    error::{Error, Result},
    model::{
        stack::Stack,
        variables::{DEFAULT_FILE, is_service_file, leftover_note},
    },
};

/// The keys whose values every plan shows, and that hold no passwords.
const PUBLIC_KEYS: [&str; 6] = [
    "container_name",
    "hostname",
    "image",
    "networks",
    "ports",
    "x-routes",
];

/// Returns the changes that store `given`, and the notes for the user. `local` has the uses in the
/// Compose files, which know the services that are not deployed yet.
pub fn changes(
    stack: &Stack<'_>,
    scopes: &[String],
    given: &[VariableChange],
    stored: &[Variable],
    services: &[Service],
    local: BTreeMap<String, Uses>,
) -> Result<(Vec<VariableChange>, Vec<String>)> {
    let recipients = Recipients::of(stack, services, local, stored);
    let (mut changes, mut notes) = (Vec::new(), Vec::new());
    for scope in scopes {
        recipients.check_service(stack, scope)?;
        for mut change in given.iter().cloned() {
            change.spec.service.clone_from(scope);
            let old = recipients.stored(scope, &change.spec.name);
            for mut change in recipients.assign(change)? {
                notes.extend(choose_visibility(&mut change.spec, old, &recipients));
                changes.push(change);
            }
        }
    }

    let is_given = |name: &String| given.iter().any(|change| change.spec.name == *name);
    let is_imported = |file: &String| {
        file != NO_FILE
            && given
                .iter()
                .any(|change| !change.spec.overrides && change.spec.file == *file)
    };
    let others = stored.iter().filter(|other| other.pattern.is_empty());
    for other in others
        .map(|other| &other.spec)
        .filter(|other| !is_given(&other.name))
    {
        if is_imported(&other.file) {
            notes.push(format!("WARNING: {} {}", other.name, leftover_note(other)));
        } else if let Some(input) = other.inputs.iter().find(|input| is_given(input)) {
            notes.push(format!(
                "WARNING: {} keeps the {input} that it had when it was imported. Set it too",
                other.name
            ));
        }
    }
    Ok((changes, notes))
}

/// Removes the lines of an included project's env file that have no effect, because the main project
/// has that variable `locally` or has stored it. Returns their names.
pub fn skip_overridden(
    given: &mut Vec<VariableChange>,
    locally: &BTreeSet<String>,
    stored: &[Variable],
    uses: &BTreeMap<String, Uses>,
) -> Vec<String> {
    let skipped = given.extract_if(.., |VariableChange { spec: new, .. }| {
        let is_stored = find(stored, "", &new.name).is_some_and(|old| old.spec.file != new.file);
        !new.overrides
            && !is_service_file(&new.file, uses.values())
            && (is_stored || locally.contains(&new.name))
    });
    skipped.map(|change| change.spec.name).collect()
}

/// Refuses to store an included project's env file for the whole project, if other services than
/// its `own` would get a value of it. A file that services list in `env_file` goes only to them.
pub fn check_included(
    own: &BTreeSet<String>,
    given: &[VariableChange],
    uses: &BTreeMap<String, Uses>,
) -> Result {
    let imported = given.iter().map(|change| &change.spec);
    for new in imported.filter(|new| !new.overrides && !is_service_file(&new.file, uses.values())) {
        let mut others = uses.iter().filter(|(service, _)| !own.contains(*service));
        let gets_it = |uses: &Uses| {
            uses.references().contains(&new.name) || uses.position(DEFAULT_FILE).is_some()
        };
        if let Some((other, _)) = others.find(|(_, uses)| gets_it(uses)) {
            let flags: Vec<_> = own.iter().map(|own| format!("--service {own}")).collect();
            return Err(Error::message(format!(
                "{} belongs to an included project, but {other} would get its {} too. To store it for that project, pass {}",
                new.file,
                new.name,
                flags.join(" ")
            )));
        }
    }
    Ok(())
}

/// Makes a variable plain if plans show its value anyway. Returns a note for the user.
fn choose_visibility(
    new: &mut VariableSpec,
    old: Option<&VariableSpec>,
    recipients: &Recipients<'_>,
) -> Option<String> {
    let name = &new.name;
    let keys = recipients
        .uses()
        .filter_map(|uses| uses.fixed.get(name))
        .flatten();
    let mut keys: BTreeSet<&str> = keys.map(String::as_str).collect();
    keys.retain(|key| ![INDIRECT, TESTED].contains(key));
    let first = keys
        .first()
        .filter(|_| !new.is_plain && new.service.is_empty())?;

    let public = keys.iter().find(|key| PUBLIC_KEYS.contains(key));
    new.is_plain = public.is_some() || old.is_some_and(|old| old.is_plain);
    Some(if new.is_plain {
        format!(
            "{name} is not hidden, because deployments need its value for {}",
            public.unwrap_or(first)
        )
    } else {
        format!(
            "WARNING: deployments need {name} for {first}, so they must still have its value. If it is no secret, set it with --plain"
        )
    })
}

/// `place` describes the name. The name is not quoted, because it may be a misplaced value.
pub(super) fn check_name(name: &str, place: &str) -> Result {
    if is_name(name) && !name.starts_with(|c: char| c.is_ascii_digit()) {
        return Ok(());
    }
    Err(Error::message(format!(
        "invalid variable name in {place}: use at most {MAX_NAME} letters, digits and underscores, and do not start with a digit"
    )))
}

/// Returns the value that a user means by `text`. A single line loses the line break that `echo` or
/// the Enter key adds. Several lines are a file, and OpenSSH refuses a key without its last one.
pub fn entered(text: &str) -> &str {
    let mut lines = text.lines();
    match (lines.next(), lines.next()) {
        (Some(only), None) => only,
        _ => text,
    }
}

/// Fails unless the cluster can store a variable with this name.
pub fn check_new_name(name: &str, place: &str) -> Result {
    check_name(name, place)?;
    if is_local(name) {
        let fix = match name {
            "COMPOSE_PROFILES" => ": pass --profile to deploy or follow",
            _ => "",
        };
        return Err(Error::message(format!(
            "{name} is a setting of the deploying machine, and cannot be stored{fix}"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::entered;

    #[test]
    fn only_a_single_line_loses_its_line_break() {
        for text in ["secret ", "secret \n", "secret \r\n"] {
            assert_eq!(entered(text), "secret ");
        }
        for text in ["", "a\nb", "a\nb\n", "a\r\nb\r\n", "a\n\n"] {
            assert_eq!(entered(text), text);
        }
    }
}
