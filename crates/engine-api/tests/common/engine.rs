//! A real engine in a temporary directory. It stores images and volumes, but runs no processes.

use std::{fs, path::Path, sync::Arc};

use futures_util::future::BoxFuture;
use serde_json::json;
use shoal_engine::{
    Command, Engine, EngineError, Owner, Registration, Stage, WaitFor,
    blueprint::{Blueprint, HostOptions, MountPoint, NetworkMode},
    for_tests::fake_engine,
    image::Image,
    runtime::ContainerState,
    standalone::{
        Desired, Goal, GoalState, Lookup, Membership, Observed, RestartPolicy, Run, Status,
    },
};
use shoal_types::{
    ContainerStatus,
    object::{NetworkAttachment, Task},
};

pub fn open(dir: &Path) -> Engine {
    // Another thread may block on the test's runtime.
    let runtime = tokio::runtime::Handle::current();
    let opened =
        std::thread::scope(|scope| scope.spawn(|| runtime.block_on(fake_engine(dir))).join());
    opened.unwrap()
}

/// Registers a running container for the task, with three lines of output.
pub fn run(engine: &Engine, task: &Arc<Task>) -> Option<Registration> {
    let status = task.status.container.clone()?;
    let line = |(stream, text)| {
        json!({"log": text, "stream": stream, "time": "2023-11-14T22:13:21Z"}).to_string() + "\n"
    };
    let lines = [
        ("stdout", "one\n"),
        ("stderr", "two\n"),
        ("stdout", "three\n"),
    ];
    let log = engine.runtime().places(status.id.as_str()).log;
    fs::create_dir_all(log.parent().unwrap()).unwrap();
    fs::write(log, lines.map(line).concat()).unwrap();
    let (id, task) = (status.id, task.clone());
    Some(engine.register(id, task.name(), Arc::new(Running { task, status })))
}

/// A task's container that runs forever.
struct Running {
    task: Arc<Task>,
    status: ContainerStatus,
}

impl Owner for Running {
    fn describe(&self) -> Option<Desired> {
        let spec = &self.task.spec;
        let membership = |attachment: &NetworkAttachment| Membership {
            network: attachment.network.to_string(),
            name: String::new(),
            links: Vec::new(),
            lookup: Lookup::Done,
            scope: Some(shoal_engine::network::Scope::Swarm),
            number: 0,
            addr: Some(attachment.addr),
            addr6: None,
            mac: None,
            priority: 0,
            interface: None,
            options: Default::default(),
            aliases: Vec::new(),
        };
        Some(Desired {
            blueprint: Blueprint {
                id: self.status.id,
                name: self.task.name(),
                spec: spec.container.clone(),
                mounts: Vec::new(),
                host: HostOptions::default(),
                limits: spec.limits.clone(),
                reservations: spec.reservations.clone(),
                log: None,
                network: NetworkMode::Own,
                keeps_layer: false,
            },
            created: self.task.meta.created_at,
            image_id: String::new(),
            networks: self.task.attachments.iter().map(membership).collect(),
            ports: Vec::new(),
            links: Vec::new(),
            restart: RestartPolicy::No,
            auto_remove: false,
            request: json!({}),
            goal: Goal::new(GoalState::Running, 0, String::new()),
        })
    }

    fn observe(&self, _: Option<&ContainerState>) -> Option<Observed> {
        Some(Observed {
            status: Status::Running,
            pid: self.status.pid,
            run: Run {
                started: Some(self.task.status.at),
                ..Run::default()
            },
            ..Observed::default()
        })
    }

    fn image(&self) -> Option<Arc<Image>> {
        None
    }

    fn mounts(&self) -> Vec<MountPoint> {
        Vec::new()
    }

    fn stage(&self) -> Stage {
        Stage::Active
    }

    fn execute(self: Arc<Self>, command: Command) -> BoxFuture<'static, Result<(), EngineError>> {
        let refusal = format!("{} refuses {command:?}", self.task.name());
        Box::pin(std::future::ready(Err(EngineError::Conflict(refusal))))
    }

    fn wait(self: Arc<Self>, _: WaitFor) -> BoxFuture<'static, i32> {
        Box::pin(std::future::pending())
    }
}
