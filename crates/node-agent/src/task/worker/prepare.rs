//! Everything a task's container needs before it can be started.

use std::{net::Ipv4Addr, pin::pin, sync::Arc};

use shoal_engine::{
    container::{
        StepError,
        make::{Joins, RunContext},
    },
    error_chain,
    image::{Image, ProgressSink},
    runtime::ContainerFile,
};
use shoal_types::{TaskState, object::Task};
use tokio::sync::watch;
use tracing::warn;

use super::{Assignment, Observed, Worker, seen};
use crate::task::{
    blueprint,
    files::{self, FilesError},
};

impl Worker {
    /// Image, sandbox, networks; then Ready. May be cut short at any point when the task is no longer
    /// wanted: each part can be done again, and is taken away by what comes next.
    pub(super) async fn prepare(&mut self, task: &Task) -> Result<(), StepError> {
        let wanted = self.wanted.clone();
        let made = tokio::select! {
            made = self.make(task) => made,
            // What was half made, and does not show yet, goes too.
            () = unwanted(wanted) => return self.delete().await,
        };
        match made {
            Ok(image) => {
                self.show(|shown| shown.image = Some(image));
                self.attach(task).await?;
                self.container.tell_equipped();
                if self.status().state < TaskState::Ready {
                    self.enter(TaskState::Ready, "prepared", String::new())
                        .await?;
                }
                Ok(())
            }
            Err(StepError::Permanent(err)) => {
                self.delete().await?;
                self.enter(TaskState::Rejected, "preparing", err).await
            }
            Err(passing) => Err(passing),
        }
    }

    async fn make(&mut self, task: &Task) -> Result<Arc<Image>, StepError> {
        let image = self.image(task).await?;
        let Some(files) = self.files(task).await? else {
            return Ok(image);
        };
        let node = self.tools.description.borrow().clone();
        let (set, _) = self.tools.newest();
        self.container.subject = Arc::new(blueprint::subject(task, Some(&image), &set, &node));
        let blueprint = blueprint::blueprint(task, &image, &node).map_err(StepError::permanent)?;
        let place = RunContext {
            addresses: task.attachments.iter().map(|a| a.addr.into()).collect(),
            gateway: self.host_address(task).await,
            joins: Joins::default(),
            variables: Vec::new(),
        };
        let group = self.group(task);
        self.container
            .make(&blueprint, &image, place, files, group)
            .await?;
        Ok(image)
    }

    /// The task's image. While its registry has it wait, the task's status says so.
    async fn image(&self, task: &Task) -> Result<Arc<Image>, StepError> {
        let (reason, mut reasons) = watch::channel(String::new());
        let progress = ProgressSink::new(move |line| {
            let now = if line.is_delay() {
                line.status
            } else {
                String::new()
            };
            reason.send_if_modified(|last| std::mem::replace(last, now) != *last);
        });
        let spec = &task.spec.container;
        let auth = spec.registry_auth.as_deref();
        let mut pull = pin!(self.container.image(&spec.image, auth, progress));
        loop {
            // Cancel-safe: the pull is polled again, and the reason stays in its channel.
            tokio::select! {
                image = &mut pull => return image,
                Ok(()) = reasons.changed() => {
                    let reason = reasons.borrow_and_update().clone();
                    self.complain(reason);
                }
            }
        }
    }

    /// What `host-gateway` stands for in the task's hosts: the first of its networks that leads to the node.
    async fn host_address(&self, task: &Task) -> Option<Ipv4Addr> {
        let mut lines = task.spec.container.hosts.iter();
        if !lines.any(|line| line.starts_with("host-gateway ")) {
            return None;
        }
        for attachment in &task.attachments {
            let network = attachment.network.to_string();
            let found = self.tools.engine.datapath.host_address(&network);
            if let Some(address) = found.await {
                return Some(address);
            }
        }
        None
    }

    /// The task's secrets and configs as files. Waits while they are not at hand because no manager has
    /// been heard since this agent started; `None` when there is a sandbox already, which has them.
    async fn files(&self, task: &Task) -> Result<Option<Vec<ContainerFile>>, StepError> {
        let mut assignments = self.tools.assignments.clone();
        let message = self.status().message;
        loop {
            assignments.mark_unchanged();
            let (set, from_manager) = self.tools.newest();
            // A set that does not want the task run any more has nothing for it: no reason to reject it.
            let wants = |other: &Arc<Task>| other.id == task.id && other.desired.wants_run();
            let is_told = from_manager && set.tasks.iter().any(wants);
            let node = self.tools.description.borrow().clone();
            match files::files(task, &set, &node) {
                Ok(files) => {
                    if self.status().message != message {
                        self.show(|shown| shown.status.message = message);
                    }
                    return Ok(Some(files));
                }
                Err(FilesError::Missing { kind, name, .. }) if !is_told => {
                    if seen(self.container.phase().await?).0 == Observed::Created {
                        return Ok(None);
                    }
                    if self.status().message == message {
                        let reason = format!(
                            "waiting for a manager to send {kind} {name}: it is kept in memory \
                             only, and this node's daemon was restarted"
                        );
                        warn!(reason, "the task is not started yet");
                        self.show(|shown| shown.status.message = reason.into());
                    }
                }
                Err(error) => return Err(StepError::Permanent(error_chain(&error))),
            }
            if assignments.changed().await.is_err() {
                let reason = "the agent goes down".to_owned();
                return Err(StepError::Transient(reason));
            }
        }
    }
}

/// Ends when the task is no longer to run, or the agent goes down.
async fn unwanted(mut wanted: watch::Receiver<Assignment>) {
    // An error says that the agent is going down: preparing ends, too.
    let _ = wanted.wait_for(|wanted| !wanted.wants_run()).await;
}
