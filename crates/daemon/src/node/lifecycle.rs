//! Starting, unlocking and stopping a node, and `swarm leave`.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use shoal_node_agent::{Agent, Serve};
use shoal_types::{object::UnlockKey, wire::Farewell};
use tokio::{sync::watch, time};
use tracing::{info, warn};

use super::{
    admission::JoinParams,
    error::{InitError, LeaveError},
    state::Node,
};
use crate::{
    directories::Directories,
    member::{Member, Parts},
    record::MemberRecord,
};

/// How long a daemon that is not in a swarm waits for leftover tasks to be removed before it serves the API.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(15);
const SYSTEMD_TIMEOUT: Duration = Duration::from_millis(500);

impl Node {
    /// Restores the stored membership. If there is none, it removes leftover tasks and resumes a pending join.
    pub(crate) async fn open(
        dirs: Directories,
        agent: Agent,
        serve_api: Serve,
        serve_page: Serve,
        follow: Arc<dyn shoal_manager::FollowIo>,
    ) -> Result<Arc<Self>, InitError> {
        let node = Self::new(Parts {
            dirs: Arc::new(dirs),
            agent,
            serve_api,
            serve_page,
            follow,
            failure: watch::Sender::default(),
        });
        let (dirs, agent) = (&node.parts.dirs, &node.parts.agent);
        if let Some(record) = dirs.record()? {
            if dirs.is_locked()? {
                warn!("the swarm is locked: unlock this manager with \"shoal swarm unlock\"");
                node.is_locked.store(true, Ordering::Release);
            } else {
                node.restore(record).await?;
            }
            // Erase the saved join request. It remains if the previous daemon was killed just after its join completed.
            JoinParams::erase(dirs)?;
        } else {
            if !agent.assignments().tasks.is_empty() {
                dirs.check_record_not_lost()?;
            }
            // After the timeout the removal continues in the background.
            if time::timeout(CLEANUP_TIMEOUT, agent.leave()).await.is_err() {
                warn!("still removing the task containers of a swarm that this node has left");
            }
            if let Some(params) = JoinParams::load(dirs) {
                node.join_in_background(params, "the daemon has just started".to_owned());
            }
        }
        Ok(node)
    }

    async fn restore(&self, record: MemberRecord) -> Result<(), InitError> {
        let credentials = record.listen.map(|_| self.parts.dirs.credentials());
        let member = Member::start(self.parts.clone(), record, credentials.transpose()?).await?;
        self.set_member(Some(member));
        Ok(())
    }

    /// Restores the membership of a locked manager. Returns `false` if the key is wrong.
    pub(crate) async fn unlock(&self, key: UnlockKey) -> Result<bool, InitError> {
        let _operation = self.operation.lock().await;
        if !self.is_locked() {
            return Ok(true);
        }
        if !self.parts.dirs.unlock(key)? {
            return Ok(false);
        }
        let record = self.parts.dirs.record()?.ok_or(InitError::NoSwarm)?;
        self.restore(record).await?;
        self.is_locked.store(false, Ordering::Release);
        info!("the swarm is unlocked on this manager");
        Ok(true)
    }

    /// Leaves the swarm: stops its tasks on this node and erases its state.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), LeaveError> {
        let mut was_joining = self.cancel_pending_join()?;
        let _operation = self.operation.lock().await;
        was_joining |= self.cancel_pending_join()?;
        if self.is_locked() {
            self.parts.agent.leave().await;
            self.parts.dirs.erase_swarm()?;
            self.is_locked.store(false, Ordering::Release);
            info!("left the locked swarm");
        } else if let Some(member) = self.member() {
            if !member.leave(force).await? {
                let state = member
                    .manager()
                    .map(|manager| manager.control().local_state());
                let nodes = state.iter().flat_map(|state| state.nodes());
                let managers = nodes.filter(|node| node.manager.is_some()).count();
                return Err(LeaveError::Manager { managers });
            }
            info!(node.id = %member.node(), "left the swarm");
            self.set_member(None);
        } else if was_joining {
            info!("cancelled the pending join");
        } else {
            return Err(LeaveError::NotMember);
        }
        Ok(())
    }

    /// Stops the agent and the manager. Containers and networks keep running.
    pub(crate) async fn shutdown(&self) {
        self.parts.dirs.mark_stopping();
        self.stopping.cancel();
        if let Some((_, cancel)) = &*self.pending.read() {
            cancel.cancel();
        }
        if let Some(member) = self.member().filter(|member| member.has_other_managers()) {
            let farewell = if is_host_shutting_down().await {
                Farewell::Shutdown
            } else {
                Farewell::Restart
            };
            member.send_farewell(farewell).await;
        }
        self.parts.agent.shutdown().await;
        let _operation = self.operation.lock().await;
        if let Some(member) = self.member() {
            member.shutdown().await;
        }
    }
}

/// Whether the whole host is shutting down with its containers, and not just the daemon.
pub(crate) async fn is_host_shutting_down() -> bool {
    // Detect systemd in the same way as sd_booted(3).
    if !Path::new("/run/systemd/system").exists() {
        // When pid 1 of a container exits, all its other processes are killed.
        return std::process::id() == 1;
    }
    let mut systemctl = tokio::process::Command::new("systemctl");
    let output = systemctl
        .arg("is-system-running")
        .kill_on_drop(true)
        .output();
    let output = time::timeout(SYSTEMD_TIMEOUT, output).await;
    matches!(output, Ok(Ok(output)) if output.stdout.trim_ascii() == b"stopping")
}
