//! Watches the responses of a new version, and fails its deployment if too many are errors.

mod counters;
pub(crate) mod observation;
pub(crate) mod regression;

use std::collections::BTreeMap;

use shoal_api_types::{
    convert::{AutoRollback, options},
    wire::Service,
};

use self::{
    counters::{POLL, without_old_tasks},
    observation::Observation,
};
use super::{context::Context, wait::Wait};
use crate::{
    error::{Error, Result},
    model::{
        stack::Stack,
        step::{Plan, Step},
    },
    text::printable,
};

/// By service name.
pub(crate) type Rules = BTreeMap<String, AutoRollback>;

/// Returns the rules of the services `names` after `plan`.
pub(crate) fn rules(before: &[Service], plan: &Plan, names: &[String]) -> Rules {
    let submitted = plan.steps.iter().filter_map(|step| match step {
        Step::Submit(submission) => Some(&submission.spec),
        _other => None,
    });

    let mut rules = Rules::new();
    for spec in before.iter().map(|service| &service.spec).chain(submitted) {
        match options::auto_rollback(&spec.labels) {
            Ok(Some(rule)) if names.contains(&spec.name) => rules.insert(spec.name.clone(), rule),
            _ => rules.remove(&spec.name),
        };
    }
    rules
}

/// Prints and returns the findings, unless they fail the deployment.
pub(crate) async fn run(cx: &Context, stack: &Stack<'_>, rules: Rules) -> Result<Vec<String>> {
    let monitor = rules
        .values()
        .map(|rule| rule.monitor)
        .max()
        .unwrap_or_default();

    let first = without_old_tasks(cx, stack).await?;

    cx.line(format!(
        "Watching the error rate for {}s",
        monitor.as_secs()
    ))?;
    let mut observation = Observation::new(rules, first);
    Wait::within(cx, monitor)
        .every(POLL)
        .until(async |is_over| {
            observation.add(cx.stack_responses(stack.0).await?);
            match observation.failure(is_over) {
                Some(reason) => Err(Error::Message(reason)),
                None => Ok(is_over.then_some(())),
            }
        })
        .await?;

    let (mut findings, doubts) = observation.findings();
    for line in &findings {
        cx.line(line)?;
    }
    for line in &doubts {
        cx.note(format!("WARNING: {}", printable::one_line(line)));
    }
    findings.extend(doubts);
    Ok(findings)
}
