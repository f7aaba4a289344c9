//! Explains global services that run nowhere. They have no task whose error could say why.

use serde_json::Value;

use crate::{
    json::{number, text},
    output::{self, printable},
};

/// Returns the constraints of a global service or job, if it has any.
pub(super) fn constraints(service: &Value) -> Option<String> {
    let constraints = service["Spec"]["TaskTemplate"]["Placement"]["Constraints"].as_array()?;
    let constraints: Vec<&str> = constraints.iter().filter_map(Value::as_str).collect();
    let is_global = super::list::mode(service).starts_with("global");
    (is_global && !constraints.is_empty())
        .then(|| printable::one_line(&constraints.join(", ")).into_owned())
}

/// Prints a note for each global service without a node. The services must have been listed with their status.
pub(crate) fn explain_unplaced(services: &[Value]) {
    for service in services {
        let count = |key| number(&service["ServiceStatus"], key);
        if service["ServiceStatus"].is_object()
            && count("/DesiredTasks") + count("/CompletedTasks") == 0
            && let Some(constraints) = constraints(service)
        {
            let name = text(service, "/Spec/Name");
            output::note(format!(
                "{name} has no tasks: no available node satisfies its constraints ({constraints})"
            ));
        }
    }
}
