//! Counts the tasks that restart when a worker is briefly unresponsive.

use std::{collections::BTreeSet, time::Duration};

use anyhow::Result;
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{
    loss::{REPLICAS, SERVICE, start, whole},
    machines::Machines,
    tasks,
};
use crate::{
    deadline::Deadline,
    stats::{Series, Unit},
};

/// The length of the outage, which should not affect any service.
const HICCUP: Duration = Duration::from_secs(5);
/// The wait after an outage, so that its effects become visible.
const AFTERMATH: Duration = Duration::from_secs(5);

/// Counts the tasks that each kind of outage restarts.
pub(crate) async fn measure(
    machines: &mut Machines,
    trials: usize,
    deadline: Deadline,
) -> (Result<()>, Vec<Series>) {
    let case = |what| format!("tasks restarted because a worker {what} for 5 s, of {REPLICAS}");
    let mut frozen = Series::new(case("was frozen"), Unit::Tasks);
    let mut cut = Series::new(case("had no link"), Unit::Tasks);
    let result = async {
        start(machines).await?;
        while deadline.allows(frozen.samples.len(), trials) {
            frozen.samples.push(hiccup(machines, Hiccup::Freeze).await?);
            cut.samples.push(hiccup(machines, Hiccup::Cut).await?);
        }
        let leader = machines.settled().await?;
        let mut engine = machines.engine(leader);
        engine.delete(&format!("/services/{SERVICE}")).await?;
        tasks::gone(machines, SERVICE).await
    }
    .await;
    (result, vec![frozen, cut])
}

#[derive(Debug, Clone, Copy)]
enum Hiccup {
    /// The daemon and its helpers are frozen.
    Freeze,
    /// All frames to and from the worker are dropped.
    Cut,
}

/// Causes an outage and returns the number of tasks that were restarted.
async fn hiccup(machines: &mut Machines, hiccup: Hiccup) -> Result<f64> {
    let before = identities(&whole(machines).await?);
    let worker = machines.managers().end;
    match hiccup {
        Hiccup::Freeze => {
            let sandbox = machines.nodes[worker].sandbox()?;
            sandbox.signal_helpers(Signal::SIGSTOP)?;
            tokio::time::sleep(HICCUP).await;
            let sandbox = machines.nodes[worker].sandbox()?;
            sandbox.signal_helpers(Signal::SIGCONT)?;
        }
        Hiccup::Cut => {
            machines.hub.cut_off(&[worker])?;
            tokio::time::sleep(HICCUP).await;
            machines.hub.heal(&[worker])?;
        }
    }
    tokio::time::sleep(AFTERMATH).await;
    let after = identities(&whole(machines).await?);
    let gone = before.difference(&after).count();
    Ok(f64::from(u32::try_from(gone)?))
}

/// Returns each task with its PID; a restart changes one of the two.
fn identities(tasks: &[Value]) -> BTreeSet<String> {
    let pid = |task: &Value| task["Status"]["ContainerStatus"]["PID"].to_string();
    tasks
        .iter()
        .map(|task| format!("{} {}", task["ID"], pid(task)))
        .collect()
}
