//! Checks that this node can write and has bytes, inodes and memory, and reports its faults.

mod judge;
mod probe;

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use shoal_engine::Machine;
use shoal_node_agent::Agent;
use shoal_types::object::{FaultKind, NodeFault};
use tokio::{task::spawn_blocking, time};

use self::judge::{Judge, Round};
use crate::node::Node;

const INTERVAL: Duration = Duration::from_secs(5);
/// An idle, healthy node writes to its data root once in this many rounds, to spare flash storage.
const WRITE_ROUNDS: u64 = 2;

/// Runs until it is dropped. One probe runs at a time, so a stalled disk blocks only one thread.
pub(crate) async fn run(agent: Agent, data_root: PathBuf, exec_root: PathBuf) {
    let mut judge = Judge::default();
    let mut assignments = agent.watch_assignments();
    let position = Arc::new(Mutex::new(data_root.clone()));

    for round in 1..u64::MAX {
        let is_active = assignments.borrow_and_update().has_changed();
        let writes = is_active || judge.suspects_sickness() || round.is_multiple_of(WRITE_ROUNDS);
        let (data, exec, at) = (data_root.clone(), exec_root.clone(), position.clone());
        let mut probing = spawn_blocking(move || probe::all(&data, &exec, writes, &at));

        // Timeouts are counted instead of time, so that a paused machine does not seem stalled.
        let disks = loop {
            if let Ok(disks) = time::timeout(INTERVAL, &mut probing).await {
                break disks.unwrap_or_default();
            }
            agent.set_faults(judge.timed_out(&position.lock()));
        };

        let machine = Machine::read();
        agent.set_faults(judge.measured(&Round {
            disks,
            memory: machine.memory_total,
            free_memory: machine.memory_total.saturating_sub(machine.memory_used),
        }));
        time::sleep(INTERVAL).await;
    }
}

/// Returns whether an operation failed for lack of descriptors or memory, which may pass.
pub(crate) fn is_shortage(error: &std::io::Error) -> bool {
    use nix::libc::{EMFILE, ENFILE, ENOBUFS, ENOMEM};
    matches!(
        error.raw_os_error(),
        Some(EMFILE | ENFILE | ENOBUFS | ENOMEM)
    )
}

/// Tells the other managers why this daemon exits. They would take it for an ordinary restart.
pub(crate) async fn report_storage_failure(node: &Node, reason: &str) {
    const POLL: Duration = Duration::from_millis(500);
    /// Covers an election, and ends before a new leader marks the node as down.
    const LIMIT: Duration = Duration::from_secs(6);

    let Some(member) = node.member().filter(|member| member.has_other_managers()) else {
        return;
    };
    node.agent().set_faults(vec![NodeFault {
        kind: FaultKind::Unwritable,
        message: format!("its daemon has stopped after a disk error: {reason}"),
    }]);

    let deliver = async {
        member.shutdown().await;
        time::sleep(POLL).await;
        while node.agent().trouble().is_some() {
            time::sleep(POLL).await;
        }
    };
    // Without a leader, nobody can be told.
    let _ = time::timeout(LIMIT, deliver).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_node_finds_blocked_writes_within_thirty_seconds() {
        let (mut judge, mut rounds) = (Judge::default(), WRITE_ROUNDS + 1);
        while judge.timed_out("/data".as_ref()).is_empty() {
            rounds += 1;
        }

        assert!(rounds * INTERVAL.as_secs() < 30);
    }
}
