//! An in-process supervisor whose containers have no processes, for load generators and tests.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::protocol::{Failure, Reply, Request};
use crate::state::{ContainerState, ExitStatus, Phase, Started};

/// Keeps containers in memory. Every operation succeeds at once, and any signal ends a container with exit code 0.
#[derive(Default)]
pub struct FakeSupervisor {
    containers: Mutex<BTreeMap<String, watch::Sender<Phase>>>,
}

impl FakeSupervisor {
    /// Creates a container without an image or a spec, unless it exists.
    pub fn create(&self, id: &str) {
        let created = || watch::Sender::new(Phase::Created { pid: 0 });
        let mut containers = self.containers.lock();
        containers.entry(id.to_owned()).or_insert_with(created);
    }

    pub(super) async fn answer(&self, request: &Request) -> (Reply, Vec<OwnedFd>) {
        let mut fds = Vec::new();
        let reply = self.reply(request, &mut fds).await;
        (reply.unwrap_or_else(Reply::Failed), fds)
    }

    async fn reply(&self, request: &Request, fds: &mut Vec<OwnedFd>) -> Result<Reply, Failure> {
        Ok(match request {
            Request::List => Reply::States(self.containers.lock().iter().map(state).collect()),
            Request::Remains => Reply::Ids(Vec::new()),
            Request::State { id } => {
                Reply::State(self.containers.lock().get_key_value(id).map(state))
            }
            Request::Start { id } => {
                let started = Started {
                    pid: 0,
                    started_at: Timestamp::now(),
                };
                self.get(id)?.send_replace(Phase::Running(started));
                Reply::Started(started)
            }
            Request::Signal { id, .. } | Request::Kill { id } => {
                self.get(id)?.send_replace(Phase::Exited(ExitStatus {
                    code: 0,
                    oom_killed: false,
                    node_ran_out: false,
                    started_at: None,
                    cpu_nanos: 0,
                    at: Timestamp::now(),
                    reason: None,
                }));
                Reply::Done
            }
            Request::Wait { id } => {
                let mut phase = self.get(id)?.subscribe();
                loop {
                    if let Phase::Exited(exit) = &*phase.borrow_and_update() {
                        break Reply::Exited(exit.clone());
                    }
                    phase.changed().await.map_err(|_| Failure::NotFound)?;
                }
            }
            Request::Netns { .. } => {
                // Return a placeholder descriptor. With a fake runtime, the network code never uses it.
                fds.extend(File::open("/dev/null").map(OwnedFd::from));
                Reply::Descriptors
            }
            Request::Delete { id } => {
                self.containers.lock().remove(id);
                Reply::Done
            }
            _ => return Err(Failure::Step("the container has no processes".to_owned())),
        })
    }

    fn get(&self, id: &str) -> Result<watch::Sender<Phase>, Failure> {
        let container = self.containers.lock().get(id).cloned();
        container.ok_or(Failure::NotFound)
    }
}

fn state((id, phase): (&String, &watch::Sender<Phase>)) -> ContainerState {
    ContainerState {
        id: id.clone(),
        phase: phase.borrow().clone(),
        paused: false,
    }
}
