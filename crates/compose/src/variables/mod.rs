//! Looks up stored variables, and records where the files use them.

pub mod text;
pub mod uses;

use std::collections::BTreeMap;

use shoal_api_types::wire::Variable;
use shoal_types::variable::placeholder;

pub use self::uses::Uses;

/// Returns the variable `name` of the service with the short name `service`, or else the project's.
pub fn find<'a>(stored: &'a [Variable], service: &str, name: &str) -> Option<&'a Variable> {
    let of = |scope: &str| {
        stored
            .iter()
            .find(|v| v.spec.name == name && v.spec.service == scope)
    };
    of(service).or_else(|| of(""))
}

/// Returns what [`find`] returns for each name. It takes as long as a few such calls.
pub fn applying<'a>(stored: &'a [Variable], service: &str) -> BTreeMap<&'a str, &'a Variable> {
    let mut all = BTreeMap::new();
    for scope in [service, ""] {
        for variable in stored.iter().filter(|own| own.spec.service == scope) {
            all.entry(variable.spec.name.as_str()).or_insert(variable);
        }
    }
    all
}

/// Returns the text that stands for the value in a spec. A plain variable that the shell overrides
/// for one deployment has no secret.
pub fn text_of(variable: &Variable) -> String {
    let inline = variable
        .value
        .clone()
        .filter(|_| variable.secret_name.is_empty());
    inline.unwrap_or_else(|| placeholder(&variable.spec.name))
}
