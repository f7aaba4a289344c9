//! Containers of build steps: no record has them, no list shows them, and they go with the value that stands for them. What a
//! killed daemon leaves is swept away by the next.

use std::{fs::File, io, path::PathBuf, sync::Arc};

use shoal_network::{ContainerEndpoints, Endpoint};
use shoal_runtime::{ContainerFile, StartError};
use shoal_types::{
    ContainerId,
    spec::{ContainerSpec, LogDriver, Resources},
};
use tokio::{io::AsyncReadExt, runtime::Handle};
use tracing::warn;

use crate::{
    Engine, EngineError, Inner,
    blueprint::{Blueprint, HostOptions, MountPoint, NetworkMode},
    container::make::{self, ImageDefaults, RunContext},
    error_chain,
    files::{pack_layer, remove_empty},
    network::Member,
};

/// How much output is read at once.
const PIECE: usize = 64 << 10;

/// A program that is run once over the files of an image.
#[derive(Debug, Clone)]
pub struct Step {
    /// Layers of the image, the top one first.
    pub lower: Vec<String>,
    /// Its program is in `command`.
    pub spec: ContainerSpec,
    pub host: HostOptions,
    pub limits: Resources,
    pub mounts: Vec<MountPoint>,
    pub files: Vec<ContainerFile>,
    pub network: StepNetwork,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum StepNetwork {
    #[default]
    Bridge,
    Host,
    None,
    /// One of the node, by name or id.
    Of(String),
    /// That of a running container, by name or id.
    Container(String),
}

/// Takes the program's output as it comes: the number of the stream, 1 or 2, and the bytes.
pub type StepOutput<'a> = &'a (dyn Fn(u8, &[u8]) + Send + Sync);

/// A program that has ended, with the files that it wrote.
pub struct Ran {
    pub code: i32,
    pub oom_killed: bool,
    layer: PathBuf,
    _held: Held,
}

impl Ran {
    /// Packs what the program changed as a layer of an image, without these directories if nothing is in them. No file in it is
    /// newer than `latest`, in seconds since the epoch.
    pub fn pack(
        &self,
        file: &mut File,
        without: &[Vec<u8>],
        latest: Option<i64>,
    ) -> io::Result<()> {
        remove_empty(&self.layer, without)?;
        pack_layer(&self.layer, file, latest)
    }
}

/// Keeps a container from being swept away, and removes it in the end.
struct Held {
    inner: Arc<Inner>,
    id: ContainerId,
    endpoint: Option<Endpoint>,
    runtime: Handle,
}

impl Held {
    fn new(inner: Arc<Inner>) -> Self {
        let id = ContainerId::from_random(rand::random());
        inner.making.lock().insert(id);
        Self {
            inner,
            id,
            endpoint: None,
            runtime: Handle::current(),
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let (inner, id, endpoint) = (self.inner.clone(), self.id, self.endpoint.take());
        self.runtime.spawn(async move {
            if let Some(Endpoint { network, addr, .. }) = endpoint {
                let detached = inner.tools.datapath.detach(&network, addr, id.as_str());
                if let Err(error) = detached.await {
                    warn!(error = error_chain(&error), %addr, "build step not detached");
                }
                inner.networks.release(id, None);
            }
            if let Err(error) = inner.tools.runtime.delete(id.as_str()).await {
                warn!(error = error_chain(&error), container.id = %id, "build step not removed");
            }
            // Whatever is left is swept away later.
            inner.making.lock().remove(&id);
        });
    }
}

impl Engine {
    /// Runs a program to its end. Dropping the future ends it at once.
    pub async fn run_step(&self, step: Step, output: StepOutput<'_>) -> Result<Ran, EngineError> {
        if self.inner.in_memory {
            let text = "this daemon runs tasks in memory only, and builds nothing";
            return Err(EngineError::Invalid(text.to_owned()));
        }
        let mut held = Held::new(self.inner.clone());
        let (id, tools) = (held.id, &self.inner.tools);
        let (network, place) = self.place_step(step.network, &mut held).await?;
        let blueprint = Blueprint {
            id,
            name: id.short().to_owned(),
            spec: ContainerSpec {
                // The daemon's default init process would leave its mount point in the layer.
                init: Some(false),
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
        let around = tools.surroundings(&blueprint).await;
        let around = around.map_err(|error| EngineError::Failed(error.into_text()))?;
        let image = ImageDefaults {
            layers_dir: tools.images.layers_dir().to_owned(),
            lower: step.lower,
            ..ImageDefaults::default()
        };
        let request = make::request(
            &blueprint,
            &image,
            &around,
            &tools.volumes,
            place,
            step.files,
        );
        let request = request.map_err(|error| EngineError::Invalid(error_chain(&error)))?;
        let runtime = &tools.runtime;
        runtime.create(request).await.map_err(EngineError::failed)?;
        if let Some(endpoint) = &held.endpoint {
            let netns = runtime.netns(id.as_str()).await;
            let group = ContainerEndpoints {
                owner: id.to_string(),
                endpoints: vec![endpoint.clone()],
                group: "".into(),
                search: Vec::new(),
                names: std::collections::BTreeMap::new(),
                dns: None,
            };
            let netns = netns.map_err(EngineError::failed)?;
            let attached = tools.datapath.attach(netns, group).await;
            attached.map_err(EngineError::failed)?;
        }
        let stream = runtime.attach(id.as_str(), true, true).await;
        let mut stream = stream.map_err(EngineError::failed)?;
        match runtime.start(id.as_str()).await {
            Ok(_started) => {}
            Err(StartError::Exec { message, exit_code }) => {
                let code = exit_code;
                return Err(EngineError::Start { message, code });
            }
            Err(error) => return Err(EngineError::failed(error)),
        }
        if let Err(error) = relay(&mut stream, output).await {
            warn!(%error, "output of a build step cut off");
        }
        let exit = runtime.wait(id.as_str()).await;
        let exit = exit.map_err(EngineError::failed)?;
        Ok(Ran {
            code: exit.code,
            oom_killed: exit.oom_killed,
            layer: runtime.layer(id.as_str()),
            _held: held,
        })
    }

    async fn place_step(
        &self,
        network: StepNetwork,
        held: &mut Held,
    ) -> Result<(NetworkMode, RunContext), EngineError> {
        match network {
            StepNetwork::Host => return Ok((NetworkMode::Host, RunContext::default())),
            StepNetwork::None => return Ok((NetworkMode::None, RunContext::default())),
            StepNetwork::Container(name) => {
                let other = self.entry(&name)?.id;
                let process = self.inner.process_of(other, "network").await;
                let process = process.map_err(|error| EngineError::Failed(error.into_text()))?;
                let mut place = RunContext::default();
                place.joins.network = Some((process, self.inner.etc_of(other)));
                return Ok((NetworkMode::Of(other), place));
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
            container: held.id,
            names: Vec::new(),
            ports: Vec::new(),
        };
        let (addr, _) = networks.take(&bridge.id, None, member)?;
        held.endpoint = Some(Endpoint {
            network: bridge.id.clone(),
            addr,
            number: 0,
            mac: None,
            interface: None,
        });
        if let Some(error) = networks.apply().await.first() {
            // The step may do without.
            warn!(
                error = error_chain(error),
                "some networks differ from their desired state"
            );
        }
        let place = RunContext {
            addresses: vec![addr.into()],
            gateway: Some(bridge.gateway),
            ..RunContext::default()
        };
        Ok((NetworkMode::Own, place))
    }
}

/// Takes Docker's frames apart: the stream, three bytes that are 0, the length, the bytes.
async fn relay(
    stream: &mut (impl tokio::io::AsyncRead + Unpin),
    output: StepOutput<'_>,
) -> io::Result<()> {
    let mut buffer = vec![0; PIECE];
    let mut header = [0; 8];
    loop {
        match stream.read_exact(&mut header).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        };
        let [number, _, _, _, length @ ..] = header;
        let mut left = u32::from_be_bytes(length) as usize;
        while left > 0 {
            let most = left.min(PIECE);
            let count = stream.read(&mut buffer[..most]).await?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            output(number, &buffer[..count]);
            left -= count;
        }
    }
}
