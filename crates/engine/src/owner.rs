//! The commands that every container accepts, and the interface of managed containers. Another component drives a managed
//! container and registers it with the engine, as the agent does for tasks.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use shoal_image::Image;
use shoal_runtime::ContainerState;
use shoal_types::spec::Resources;

use crate::{
    blueprint::{HostLimits, MountPoint},
    error::EngineError,
    standalone::{Desired, Observed, RestartPolicy},
};

/// The component that controls one managed container.
///
/// The engine calls the owner only when a request needs the container, so a task that nobody inspects costs only one table row.
/// The engine holds no locks during these calls.
pub trait Owner: Send + Sync {
    /// Describes the container in the form of a standalone container's record. Returns `None` if it cannot be created.
    fn describe(&self) -> Option<Desired>;

    /// Combines the runtime's state of the container with the owner's. Returns `None` if the container does not exist.
    fn observe(&self, state: Option<&ContainerState>) -> Option<Observed>;

    fn image(&self) -> Option<Arc<Image>>;

    fn mounts(&self) -> Vec<MountPoint>;

    fn stage(&self) -> Stage;

    fn execute(self: Arc<Self>, command: Command) -> BoxFuture<'static, Result<(), EngineError>>;

    /// Starts waiting immediately. The future returns the exit code.
    fn wait(self: Arc<Self>, condition: WaitFor) -> BoxFuture<'static, i32>;

    /// Hands a one-off command to its client. Returns `None` for other containers and later clients.
    fn foreground(self: Arc<Self>) -> Option<Box<dyn Foreground>> {
        None
    }
}

/// A client's hold on the container of a one-off command. Dropping it stops the container.
pub trait Foreground: Send + Sync {
    /// Resolves when the program has started, or has failed to.
    fn start(&self) -> BoxFuture<'_, ()>;

    fn ended(&self) -> BoxFuture<'static, Ended>;
}

/// The progress of a managed container, which determines the resources that it still needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The container is running or will run. It needs its images, and its volumes must stay mounted.
    Active,
    /// The container will not run again, but its volumes cannot be removed yet.
    Ended,
    Removed,
}

/// A lifecycle command for any container. `timeout` is in seconds; `None` selects the container's setting.
#[derive(Debug, Clone)]
pub enum Command {
    Start,
    Stop {
        signal: Option<String>,
        timeout: Option<i64>,
    },
    Restart {
        signal: Option<String>,
        timeout: Option<i64>,
    },
    /// An empty `signal` means SIGKILL.
    Kill {
        signal: String,
    },
    Pause,
    Unpause,
    Remove {
        force: bool,
        /// Also remove its anonymous volumes.
        volumes: bool,
    },
    Update(Box<Update>),
}

/// The condition that [`crate::Engine::wait_for`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    /// The container is not running. This includes a container that has never run.
    NotRunning,
    /// The next exit.
    NextExit,
    /// The container is removed and its name is free.
    Removed,
}

/// The result of [`crate::Engine::wait_for`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ended {
    pub code: i32,
    /// The reason why the container could not be started, or empty.
    pub error: String,
}

/// A change of a container's settings. Fields that are `None` are left unchanged.
#[derive(Debug, Clone, Default)]
pub struct Update {
    pub limits: Option<Resources>,
    pub reservations: Option<Resources>,
    pub host: Option<HostLimits>,
    pub restart: Option<RestartPolicy>,
    /// The changed `HostConfig` fields, for `inspect`.
    pub request: serde_json::Map<String, serde_json::Value>,
}
