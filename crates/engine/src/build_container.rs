//! Runs the containers of build steps. These containers have no record, are not listed, and are removed when their handle is
//! dropped. If the daemon is killed, it removes them when it starts again.

use std::{fs::File, io};

use shoal_network::Endpoint;
use shoal_runtime::{ContainerFile, CreateRequest, ExitStatus, Keep, Phase, StartError};
use shoal_types::{
    ContainerId,
    spec::{ContainerSpec, LogDriver, Resources},
};
use tokio::{io::AsyncReadExt, runtime::Handle};
use tracing::warn;

use crate::{
    blueprint::{Blueprint, HostOptions, MountPoint, NetworkMode},
    container::{
        Container, StepError,
        make::{
            self,
            context::{ImageDefaults, RunContext},
        },
    },
    driver::{self, Flow, Observation, Plan, Recovery, Workload},
    engine::Engine,
    error::EngineError,
    files::{pack_layer, remove_empty},
    network::model::Member,
};

/// The maximum number of output bytes to read at once.
const CHUNK_SIZE: usize = 64 << 10;

/// A command that runs once on top of an image's layers.
#[derive(Debug, Clone)]
pub struct Step {
    /// The image's layers, topmost first.
    pub lower: Vec<String>,
    /// The command to run is in `spec.command`.
    pub spec: ContainerSpec,
    pub host: HostOptions,
    pub limits: Resources,
    pub mounts: Vec<MountPoint>,
    pub files: Vec<ContainerFile>,
    pub network: StepNetwork,
    /// Keeps a step with its own network namespace from the clouds' metadata services.
    pub blocks_metadata: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum StepNetwork {
    #[default]
    Bridge,
    Host,
    None,
    /// A local network, by name or id.
    Of(String),
    /// The network namespace of a running container, by name or id.
    Container(String),
}

/// Receives the command's output: the stream number (1 for stdout, 2 for stderr) and the data.
pub type StepOutput<'a> = &'a (dyn Fn(u8, &[u8]) + Send + Sync);

/// A finished step, with the files that it wrote.
pub struct Ran {
    pub code: i32,
    pub oom_killed: bool,
    /// The memory that ran out was the node's, and not a limit of the build.
    pub node_ran_out: bool,
    guard: Guard,
}

impl Ran {
    /// Packs the step's changes as an image layer, omitting the directories in `without` if they are empty. Modification times are
    /// clamped to `latest`, in seconds since the epoch.
    pub fn pack(
        &self,
        file: &mut File,
        without: &[Vec<u8>],
        latest: Option<i64>,
    ) -> io::Result<()> {
        let (runtime, id) = (self.guard.engine.runtime(), self.guard.id);
        let changes = runtime.changes(id.as_str(), true)?;
        remove_empty(changes.path(), without)?;
        pack_layer(changes.path(), file, latest)
    }
}

/// Protects a container from [`Engine::sweep`], and removes it when dropped.
struct Guard {
    engine: Engine,
    id: ContainerId,
    endpoints: Vec<Endpoint>,
    executor: Handle,
}

impl Guard {
    fn new(engine: Engine) -> Self {
        let id = ContainerId::generate(rand::random);
        engine.inner.creating.lock().insert(id);
        Self {
            engine,
            id,
            endpoints: Vec::new(),
            executor: Handle::current(),
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let (engine, id) = (self.engine.clone(), self.id);
        let endpoints = std::mem::take(&mut self.endpoints);
        self.executor.spawn(async move {
            let mut container = Container::unlisted(&engine, id);
            container.detach(&endpoints).await;
            engine.inner.networks.release(id, None);
            if let Err(error) = container.delete(Keep::default()).await {
                let error = error.into_text();
                warn!(container.id = %id, error, "failed to remove the container of a build step");
            }
            // If the removal failed, a later `Engine::sweep` cleans up the container.
            engine.inner.creating.lock().remove(&id);
        });
    }
}

impl Engine {
    /// Runs a step until it exits. Dropping the future kills it.
    pub async fn run_step(
        &self,
        mut step: Step,
        output: StepOutput<'_>,
    ) -> Result<Ran, EngineError> {
        if self.is_in_memory() {
            let text = "cannot build: this daemon runs tasks in memory only (--null-runtime)";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        // On a Linux bridge, nothing else stops frames that a step writes itself.
        if step.blocks_metadata {
            step.spec.cap_drop.push("CAP_NET_RAW".to_owned());
        }

        let mut guard = Guard::new(self.clone());
        let (id, tools) = (guard.id, &self.inner.tools);
        let (network, context) = self.step_network(step.network, &mut guard).await?;
        let blueprint = Blueprint {
            id,
            name: id.short().to_owned(),
            spec: ContainerSpec {
                // Disable the default init process, which would leave its mount point in the layer.
                init: Some(false),
                // When the node runs out of memory, the kernel kills builds before applications.
                oom_score_adj: 1000,
                ..step.spec
            },
            mounts: step.mounts,
            host: step.host,
            limits: step.limits,
            reservations: Resources::default(),
            log: Some(LogDriver {
                name: "none".to_owned(),
                ..LogDriver::default()
            }),
            network,
            keeps_layer: false,
        };
        let node = tools.node_context(&blueprint).await?;
        let image = ImageDefaults {
            layers_dir: tools.images.layers_dir().to_owned(),
            lower: step.lower,
            ..ImageDefaults::default()
        };
        let request = make::request(
            &blueprint,
            &image,
            &node,
            &tools.volumes,
            context,
            step.files,
        );
        let mut request = request.map_err(EngineError::invalid)?;
        if request.remap.is_some() {
            make::remap::idmap_binds(&mut request.spec, &blueprint);
        }
        let mut worker = Worker {
            container: Container::unlisted(self, id),
            blueprint: &blueprint,
            request: Some(request),
            endpoints: &guard.endpoints,
            blocks_metadata: step.blocks_metadata,
            output,
            result: Err(EngineError::NotFound(id.to_string())),
        };
        driver::drive(&mut worker).await;
        let exit = worker.result?;
        Ok(Ran {
            code: exit.code,
            oom_killed: exit.oom_killed,
            node_ran_out: exit.node_ran_out,
            guard,
        })
    }

    async fn step_network(
        &self,
        network: StepNetwork,
        guard: &mut Guard,
    ) -> Result<(NetworkMode, RunContext), EngineError> {
        match network {
            StepNetwork::Host => return Ok((NetworkMode::Host, RunContext::default())),
            StepNetwork::None => return Ok((NetworkMode::None, RunContext::default())),
            StepNetwork::Container(name) => {
                let other = self.entry(&name)?.id;
                let process = self.inner.process_of(other, "network").await?;
                let mut context = RunContext::default();
                context.joins.network = Some((process, self.inner.etc_of(other)));
                return Ok((NetworkMode::Of(other), context));
            }
            StepNetwork::Bridge | StepNetwork::Of(_) => {}
        }
        let networks = &self.inner.networks;
        let bridge = match &network {
            StepNetwork::Of(name) => self.network(name).await?,
            _ => networks.bridge().await?,
        };
        let member = Member {
            addr6: None,
            container: guard.id,
            names: Vec::new(),
            ports: Vec::new(),
        };
        let (addr, _) = networks.take(&bridge.id, None, member)?;
        guard.endpoints.push(Endpoint {
            network: bridge.id.clone(),
            addr,
            number: 0,
            mac: None,
            interface: None,
            options: Default::default(),
        });
        networks.apply_or_warn().await;
        let context = RunContext {
            addresses: vec![addr.into()],
            gateway: Some(bridge.gateway),
            ..RunContext::default()
        };
        Ok((NetworkMode::Own, context))
    }
}

/// The [`Workload`] of a build step: it runs once, and the first failure fails the build.
struct Worker<'a> {
    container: Container,
    blueprint: &'a Blueprint,
    /// The request to create the container. It is `None` once it has been used.
    request: Option<CreateRequest>,
    endpoints: &'a [Endpoint],
    blocks_metadata: bool,
    output: StepOutput<'a>,
    /// The result of the step. It starts as an error, which is returned if the container disappears without an exit status.
    result: Result<ExitStatus, EngineError>,
}

enum Action {
    Create,
    Run,
    Finish,
}

impl Workload for Worker<'_> {
    type Action = Action;

    fn container(&mut self) -> &mut Container {
        &mut self.container
    }

    fn decide(&self, observed: &Observation) -> Plan<Action> {
        Plan::from(match observed.phase {
            None if self.request.is_some() => driver::Step::Act(Action::Create),
            Some(Phase::Created { .. }) => driver::Step::Act(Action::Run),
            Some(Phase::Running(_)) => driver::Step::Wait { timeout: None },
            None | Some(Phase::Exited(_)) => driver::Step::Act(Action::Finish),
        })
    }

    async fn act(&mut self, action: Action, observed: &Observation) -> Result<Flow, StepError> {
        match action {
            Action::Create => self.create().await.map(|()| Flow::Inspect),
            Action::Run => self.run().await,
            Action::Finish => {
                if let Some(Phase::Exited(exit)) = &observed.phase {
                    self.result = Ok(exit.clone());
                }
                Ok(Flow::Done)
            }
        }
    }

    async fn failed(&mut self, error: &str, _is_final: bool) -> Recovery {
        self.result = Err(EngineError::Failed(error.to_owned()));
        Recovery::Abort
    }
}

impl Worker<'_> {
    async fn create(&mut self) -> Result<(), StepError> {
        let (container, blueprint) = (&mut self.container, self.blueprint);
        let mut endpoints = container.endpoints(self.endpoints.to_vec(), &blueprint.spec);
        endpoints.blocks_metadata = self.blocks_metadata;
        if let Some(request) = self.request.take() {
            let created = container.create_sandbox(blueprint, request, &endpoints);
            created.await?;
        }
        container.attach(endpoints).await
    }

    /// Starts the command and relays its output until the streams close.
    async fn run(&mut self) -> Result<Flow, StepError> {
        let id = self.container.id();
        let stream = self.container.runtime().attach(id.as_str(), true, true);
        let mut stream = stream.await.map_err(StepError::transient)?;
        match self.container.start().await {
            Ok(_started) => {}
            Err(StartError::Exec { message, exit_code }) => {
                let code = exit_code;
                self.result = Err(EngineError::Start { message, code });
                return Ok(Flow::Done);
            }
            Err(error) => return Err(StepError::transient(error)),
        }
        if let Err(error) = relay(&mut stream, self.output).await {
            warn!(container.id = %id, %error, "failed to read the output of a build step");
        }
        Ok(Flow::Inspect)
    }
}

/// Decodes Docker's multiplexed stream. Each frame has the stream number, three zero bytes, the length and the data.
async fn relay(
    stream: &mut (impl tokio::io::AsyncRead + Unpin),
    output: StepOutput<'_>,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_SIZE];
    let mut header = [0; 8];
    loop {
        match stream.read_exact(&mut header).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        };
        let [number, _, _, _, length @ ..] = header;
        let mut left = u32::from_be_bytes(length) as usize;
        while left > 0 {
            let most = left.min(CHUNK_SIZE);
            let count = stream.read(&mut buffer[..most]).await?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            output(number, &buffer[..count]);
            left -= count;
        }
    }
}
