//! Watches the responses of a new version, and fails its deployment if too many are errors.

pub(crate) mod observation;

use std::{collections::BTreeMap, time::Duration};

use shoal_api_types::{
    client::Client,
    convert::{AutoRollback, options},
    wire::Service,
};
use tokio::time::{Instant, sleep};

use self::observation::Observation;
use super::retry::retry;
use crate::{
    engine::{
        error::{CliError, Result},
        model::{
            stack::Stack,
            step::{Plan, Step},
        },
        text::printable,
    },
    output,
};

const POLL: Duration = Duration::from_secs(1);
/// How long replaced tasks may delay the start. They get no new requests.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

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
pub(crate) async fn run(api: &Client, stack: &Stack<'_>, rules: Rules) -> Result<Vec<String>> {
    let read = async || retry(async |_| Ok(api.stack_responses(stack.0).await?)).await;
    let monitor = rules
        .values()
        .map(|rule| rule.monitor)
        .max()
        .unwrap_or_default();

    let (since, mut first) = (Instant::now(), read().await?);
    while first.has_old_tasks && since.elapsed() < DRAIN_TIMEOUT {
        sleep(POLL / 4).await;
        first = read().await?;
    }

    output::line(format!(
        "Watching the error rate for {}s",
        monitor.as_secs()
    ))?;
    let (since, mut observation) = (Instant::now(), Observation::new(rules, first));
    loop {
        sleep(POLL).await;
        let is_over = since.elapsed() >= monitor;
        observation.add(read().await?);

        if let Some(reason) = observation.failure(is_over) {
            return Err(CliError::Message(reason));
        }
        if is_over {
            break;
        }
    }

    let (mut findings, doubts) = observation.findings();
    for line in &findings {
        output::line(line)?;
    }
    for line in &doubts {
        output::note(format!("WARNING: {}", printable::one_line(line)));
    }
    findings.extend(doubts);
    Ok(findings)
}
