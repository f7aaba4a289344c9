//! Waits until new services listen behind their published ports. They have no earlier facts, so
//! the [checks](super::checks) cannot miss those ports.

use std::time::Duration;

use shoal_api_types::{
    client::Filters,
    wire::{ServiceSpec, TaskState},
};
use shoal_types::behavior::FIRST_EPHEMERAL_PORT;

use super::{context::Context, wait::Wait};
use crate::{
    error::{Error, Result},
    model::step::{Plan, Step},
};

const TIMEOUT: Duration = Duration::from_mins(1);

/// Fails if a service opens none of those ports. Nothing is undone, because it may only be slow.
pub(crate) async fn wait(cx: &Context, stack: &str, plan: &Plan) -> Result {
    let created = plan
        .steps
        .iter()
        .filter_map(Step::write)
        .filter(|new| new.old.is_none());
    let mut closed: Vec<_> = created
        .map(|new| &new.spec)
        .filter(|spec| targets(spec).next().is_some())
        .collect();
    if closed.is_empty() {
        return Ok(());
    }

    let mut is_announced = false;
    Wait::within(cx, TIMEOUT)
        .every(Duration::from_secs(1))
        .until(async |is_late| {
            let seen = cx.check_stack(stack, &Default::default()).await?.services;
            closed.retain(|spec| {
                let own = seen
                    .iter()
                    .find(|own| own.name == spec.name && own.unchecked.is_empty());
                own.is_some_and(|own| targets(spec).all(|port| !own.ports.contains(&port)))
            });

            if let Some(spec) = closed.first()
                && !std::mem::replace(&mut is_announced, true)
            {
                cx.note(format!(
                    "Waiting for {} to listen behind its published port",
                    spec.name
                ));
            }
            Ok((is_late || closed.is_empty()).then_some(()))
        })
        .await?;

    let Some(ServiceSpec { name, .. }) = closed.first() else {
        return Ok(());
    };
    let tasks = cx.tasks(&Filters::default().with("service", name)).await?;
    let has_crashed = tasks
        .iter()
        .any(|task| task.status.state == TaskState::Failed);
    let advice = if has_crashed {
        format!(", and has crashed. See its output with: shoal service logs {name}")
    } else {
        format!(
            " yet. Correct the port, or give a slow service a health check. To see its open ports: \
             shoal project -p {stack} check"
        )
    };
    Err(Error::message(format!(
        "{name} is deployed, but does not listen behind its published port{advice}"
    )))
}

fn targets(spec: &ServiceSpec) -> impl Iterator<Item = u16> {
    let tcp = spec
        .ports()
        .iter()
        .filter(|port| port.protocol_and_mode().0 == "tcp");
    tcp.filter_map(|port| u16::try_from(port.target_port).ok())
        .filter(|port| *port < FIRST_EPHEMERAL_PORT)
}
