//! The agent: takes assignment sets over, and shows what the node runs.

mod commands;
mod describe;
mod mounted;
mod remembered;
mod workers;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::{Mutex, MutexGuard};
use shoal_engine::{
    Ending, Engine, Registration,
    container::stop_signal,
    datapath::{ApplyError, HostPort, NetworkState, PortUser},
    error_chain,
};
use shoal_transport::{dial::Dialer, stream::Stream};
use shoal_types::{
    Generation, NodeId, TaskId, TaskState,
    object::{ContainerWish, NodeDescription},
    wire::{Assignments, Open},
};
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{self, Instant, MissedTickBehavior},
};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug, error, info_span, warn};

use crate::{
    logs, network,
    saved::Saved,
    session::{Outbox, Session},
    task::{
        container_id,
        worker::{Assignment, Shown, Tools},
    },
};

/// Pause before networks that could not be brought up are tried again.
const RETRY: Duration = Duration::from_millis(500);

/// The kernel is compared with the desired networks this often, whatever else happens.
const RESYNC: Duration = Duration::from_secs(15);

/// How often it is looked whether the ways to other nodes have become narrower or wider.
const LOOK_AT_PATHS: Duration = Duration::from_mins(1);
/// A router that cannot pass a packet on has said so within this.
const PATH_ANSWER: Duration = Duration::from_millis(300);
/// Other nodes are asked this often whether they are there, and have as long to answer. The third question that
/// stays open so comes before clients send their first packet again, after a second (RFC 6298).
const ASK_NODES: Duration = Duration::from_millis(200);
/// Published ports that programs of the node have are tried again this often.
const LOOK_AT_PORTS: Duration = Duration::from_secs(1);

/// Answers requests that come over a stream, in the background.
pub type Serve = Arc<dyn Fn(Stream) + Send + Sync>;

pub struct AgentConfig {
    /// Directory of the agent's own records.
    pub dir: PathBuf,
    /// Directory that a boot empties.
    pub volatile: PathBuf,
    /// Makes what the tasks need.
    pub engine: Engine,
    pub description: NodeDescription,
    /// Reads the node's name servers, which may change while it runs; after an error they stay.
    pub name_servers: fn() -> io::Result<Vec<SocketAddr>>,
}

/// The worker half of a node. Clones are handles to the same agent.
#[derive(Clone)]
pub struct Agent {
    inner: Arc<Inner>,
}

struct Inner {
    engine: Engine,
    tools: Arc<Tools>,
    name_servers: fn() -> io::Result<Vec<SocketAddr>>,
    saved: Saved,
    description: watch::Sender<NodeDescription>,
    assignments: watch::Sender<Option<Arc<Assignments>>>,
    tasks: Mutex<BTreeMap<TaskId, Entry>>,
    /// Counts changes of what workers show.
    changed: watch::Sender<u64>,
    /// Data addresses of other nodes that do not answer.
    silent: watch::Sender<BTreeSet<IpAddr>>,
    /// Published ports that programs of the node have.
    taken: watch::Sender<BTreeMap<HostPort, PortUser>>,
    /// What the datapath could not do in the last pass.
    network_errors: Mutex<Vec<String>>,
    /// Why there is no session with a manager, while there is none.
    trouble: Arc<Mutex<Option<String>>>,
    /// Why a restart would not know of the newest assignments.
    unsaved: Mutex<Option<String>>,
    /// The node takes no part in its swarm.
    stands_aside: AtomicBool,
    /// What is saved is known to be of this boot.
    is_noted: AtomicBool,
    /// The desired networks of the last pass, and the generation they came from.
    applied: watch::Sender<Generation>,
    running: Mutex<Running>,
    /// The agent goes down.
    stopping: CancellationToken,
}

#[derive(Default)]
struct Running {
    reconcile: Option<JoinHandle<()>>,
    ask_nodes: Option<JoinHandle<()>>,
    session: Option<JoinHandle<()>>,
}

struct Entry {
    wanted: watch::Sender<Assignment>,
    shown: Arc<Mutex<Shown>>,
    /// Keeps the task's container in the engine's table.
    _registration: Registration,
}

impl Agent {
    /// Takes over what an earlier agent left: its saved assignments, containers and networks. The node
    /// goes on with them until a manager sends a newer set. After a reboot it waits for one first, a
    /// minute at most.
    pub fn start(config: AgentConfig) -> Self {
        let saved = Saved::new(&config.dir, &config.volatile);
        let (description, described) = watch::channel(config.description);
        let loaded = saved.load();
        let assignments = watch::Sender::new(loaded.clone());
        let taken = watch::Sender::default();
        let tools = Tools {
            engine: config.engine.clone(),
            taken: taken.subscribe(),
            assignments: assignments.subscribe(),
            loaded,
            outbox: Arc::new(Outbox::default()),
            description: described,
            saved: saved.clone(),
        };
        let inner = Arc::new(Inner {
            engine: config.engine,
            tools: Arc::new(tools),
            name_servers: config.name_servers,
            description,
            assignments,
            saved,
            tasks: Mutex::default(),
            changed: watch::Sender::new(0),
            silent: watch::Sender::default(),
            taken,
            network_errors: Mutex::default(),
            trouble: Arc::default(),
            unsaved: Mutex::default(),
            stands_aside: AtomicBool::new(false),
            is_noted: AtomicBool::new(false),
            applied: watch::Sender::new(Generation(0)),
            running: Mutex::default(),
            stopping: CancellationToken::new(),
        });
        // Before there is a session: managers take away what an agent does not name.
        let mut wishes = inner.engine.networks().wishes();
        inner.describe_containers(&wishes.borrow_and_update());
        let describing = inner.clone();
        tokio::spawn(async move {
            while wishes.changed().await.is_ok() {
                describing.describe_containers(&wishes.borrow_and_update());
            }
        });
        let reconcile = tokio::spawn(inner.clone().reconcile());
        inner.running().reconcile = Some(reconcile);
        let ask_nodes = tokio::spawn(inner.clone().ask_nodes());
        inner.running().ask_nodes = Some(ask_nodes);
        Self { inner }
    }

    /// Says in [`Self::doctor`] why this agent asks for no session; until [`Self::join`].
    pub fn suspend(&self, why: String) {
        self.inner.stands_aside.store(true, Ordering::Relaxed);
        *self.inner.trouble.lock() = Some(why);
    }

    /// Opens a session with the managers that `dialer` reaches, and keeps it open. `serve` answers their requests about the
    /// node's containers.
    pub fn join(&self, node: NodeId, dialer: Dialer, serve: Serve) {
        self.inner.stands_aside.store(false, Ordering::Relaxed);
        let (engine, back) = (self.inner.engine.clone(), dialer.clone());
        let bring = move |ticket, open: Open| {
            let (engine, back, serve) = (engine.clone(), back.clone(), serve.clone());
            let bringing = async move {
                match open {
                    Open::Logs { task, options } => {
                        logs::send(engine, back, ticket, task, options).await;
                    }
                    Open::Containers => match logs::dial_back(&back, ticket).await {
                        Ok(stream) => serve(stream),
                        Err(error) => {
                            debug!(error = error_chain(&error), "manager not reached");
                        }
                    },
                }
            };
            tokio::spawn(bringing.in_current_span());
        };
        let session = Session {
            node,
            dialer,
            description: self.inner.description.subscribe(),
            outbox: self.inner.tools.outbox.clone(),
            assignments: self.inner.assignments.clone(),
            applied: self.inner.applied.subscribe(),
            serve: Box::new(bring),
            last_error: self.inner.trouble.clone(),
        };
        let session = tokio::spawn(
            session
                .run()
                .instrument(info_span!("session", node.id = %node)),
        );
        if let Some(old) = self.inner.running().session.replace(session) {
            old.abort();
        }
    }

    /// Leaves the swarm: the session ends, every task is stopped, and nothing of them remains. Returns
    /// when that is so, or when the agent goes down.
    pub async fn leave(&self) {
        let session = self.inner.running().session.take();
        if let Some(session) = session {
            session.abort();
            // An abort is the expected end; a set that was being received is not taken after it.
            let _ = session.await;
        }
        self.inner.trouble.lock().take();
        let mut changed = self.inner.changed.subscribe();
        let mut applied = self.inner.applied.subscribe();
        applied.mark_unchanged();
        self.inner.assignments.send_replace(Some(Arc::default()));
        let gone = async {
            // Both watches live as long as the agent.
            while applied.changed().await.is_ok() && *applied.borrow_and_update() != Generation(0) {
            }
            while !self.inner.tasks().is_empty() && changed.changed().await.is_ok() {}
        };
        tokio::select! {
            () = gone => {}
            () = self.inner.stopping.cancelled() => return,
        }
        if let Err(error) = self.inner.saved.forget() {
            warn!(error = error_chain(&error), "saved assignments not removed");
        }
    }

    /// Ends the agent; containers and networks go on.
    pub async fn shutdown(&self) {
        self.inner.stopping.cancel();
        let running = std::mem::take(&mut *self.inner.running());
        let parts = [running.session, running.reconcile, running.ask_nodes];
        for part in parts.into_iter().flatten() {
            part.abort();
            // An abort is the expected end.
            let _ = part.await;
        }
        self.inner.tasks().clear();
    }

    /// How the containers of this node want to be ended, those of tasks and those of users.
    pub fn endings(&self) -> Vec<Ending> {
        let tasks = self.inner.tasks();
        let shown = tasks.values().map(|entry| entry.shown.lock().clone());
        let running = shown.filter(|shown| shown.status.state == TaskState::Running);
        let of_tasks = running.map(|local| {
            let spec = &local.task.spec.container;
            Ending {
                id: container_id(&local.task.id),
                signal: stop_signal(&spec.stop_signal, local.image.as_deref()),
                grace: spec.stop_grace,
            }
        });
        of_tasks.chain(self.inner.engine.endings()).collect()
    }

    /// Whether tasks run in memory only.
    pub fn is_in_memory(&self) -> bool {
        self.inner.engine.is_in_memory()
    }

    pub fn engine(&self) -> &Engine {
        &self.inner.engine
    }

    pub fn description(&self) -> NodeDescription {
        self.inner.description.borrow().clone()
    }

    /// The newest assignment set.
    pub fn assignments(&self) -> Arc<Assignments> {
        self.inner.assignments.borrow().clone().unwrap_or_default()
    }

    /// Told whenever a newer assignment set arrives.
    pub fn watch_assignments(&self) -> watch::Receiver<Option<Arc<Assignments>>> {
        self.inner.assignments.subscribe()
    }

    /// Has the node say of itself that other nodes send the traffic of cluster networks to `addr`;
    /// `None`: that it takes part in none.
    pub fn set_data_addr(&self, addr: Option<IpAddr>) {
        self.inner.description.send_if_modified(|description| {
            let changed = description.data_addr != addr;
            description.data_addr = addr;
            changed
        });
    }

    /// Replaces the engine labels that managers see.
    pub fn set_labels(&self, labels: BTreeMap<String, String>) {
        self.inner.description.send_if_modified(|description| {
            let changed = description.engine_labels != labels;
            description.engine_labels = labels;
            changed
        });
    }

    /// Told whenever a task of the node changes.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    /// Why this node hears of no manager, while it does not.
    pub fn trouble(&self) -> Option<String> {
        let trouble = self.inner.trouble.lock().clone();
        trouble.map(|why| format!("this node has no session with a manager: {why}"))
    }

    /// What is wrong on the node; a difference found is repaired by the next pass that has a reason to
    /// look at networks.
    pub async fn doctor(&self) -> Diagnosis {
        let datapath = self.inner.engine.datapath();
        let trouble = self.trouble();
        let unsaved = self.inner.unsaved.lock().clone();
        let unsaved = unsaved.map(|why| {
            format!(
                "a restart would go back to older tasks, as those of now cannot be saved: {why}"
            )
        });
        let mut findings: Vec<String> = trouble.into_iter().chain(unsaved).collect();
        findings.extend(self.inner.network_errors.lock().iter().cloned());
        let taken = self.inner.taken.borrow().clone();
        findings.extend(
            taken
                .iter()
                .map(|(port, user)| network::not_published(*port, user)),
        );
        findings.extend(datapath.diff().await.iter().map(ToString::to_string));
        let warnings = datapath.warnings().await;
        Diagnosis { findings, warnings }
    }
}

/// What is wrong on the node, each thing in a sentence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// Where the kernel is otherwise than desired.
    pub findings: Vec<String>,
    /// What of the machine's own configuration is in the way of the networks.
    pub warnings: Vec<String>,
}

impl Inner {
    /// Brings networks, then tasks, to what the newest set says; again on every change and every
    /// [`RESYNC`]. Networks first: an endpoint leaves the balancing before its task is told to stop,
    /// and a task's networks exist before it is told to start.
    async fn reconcile(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        let mut changed = self.changed.subscribe();
        let mut described = self.description.subscribe();
        let mut silent = self.silent.subscribe();
        let mut workers = JoinSet::new();
        let mut last: Option<Vec<NetworkState>> = None;
        // What an earlier agent saved may be older than what runs: nothing is swept away for it.
        let loaded = self.tools.loaded.clone();
        let alone = self.after_reboot(loaded.as_ref(), &mut assignments).await;
        let mut saved = loaded.clone();
        let (mut swept, mut looked) = (false, false);
        let mut is_heard = false;
        let mut resync = time::interval_at(Instant::now() + RESYNC, RESYNC);
        resync.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut look_at_paths = Instant::now();
        let mut peers = Vec::new();
        loop {
            let Some(set) = assignments.borrow_and_update().clone() else {
                // Nobody has said yet what this node should run: what it runs goes on.
                if assignments.changed().await.is_err() {
                    return;
                }
                continue;
            };
            changed.mark_unchanged();
            let is = |other: &Option<Arc<Assignments>>, set: &Arc<Assignments>| {
                other.as_ref().is_some_and(|other| Arc::ptr_eq(other, set))
            };
            let is_loaded = is(&loaded, &set);
            let set = alone.clone().filter(|_| is_loaded).unwrap_or(set);
            // Saved before anything of it begins, so that a restart knows of all that runs.
            if !is(&saved, &set) && self.save(&set) {
                saved = Some(set.clone());
            }
            let (data_addr, can_encrypt) = {
                let description = described.borrow_and_update();
                (
                    description.data_addr,
                    description.extensions.tunnel_key.is_some(),
                )
            };
            let nodes = network::Nodes::of(&set, data_addr)
                .encrypting(&set, can_encrypt)
                .avoiding(&silent.borrow_and_update());
            let (gone, ports) = (self.gone(&set), self.ports(&set));
            let mut desired = network::desired(&set, &gone, &ports, &nodes);
            self.reserve_ports(&mut desired).await;
            if last.as_ref() != Some(&desired) {
                let errors = self.engine.networks().apply_swarm(desired.clone()).await;
                last = errors.is_empty().then_some(desired);
                self.note(nodes.problems, &errors);
            }
            if peers != set.peers {
                peers.clone_from(&set.peers);
                look_at_paths = Instant::now();
            }
            self.engine.networks().placed(&set.containers);
            self.hand_out(&set, &mut workers);
            if !looked {
                looked = self.look_at_mounts().await;
            }
            self.release_volumes();
            if !is_loaded && !is_heard {
                is_heard = true;
                self.tell_again(&set);
            }
            if !swept && !is_loaded {
                swept = self.sweep(&set).await;
            }
            self.applied.send_replace(set.generation);
            // A watch remembers what was seen, joining a worker again is harmless, and a full pass
            // follows every arm: nothing is lost by dropping the others.
            tokio::select! {
                result = assignments.changed() => if result.is_err() { return },
                result = changed.changed() => if result.is_err() { return },
                result = described.changed() => if result.is_err() { return },
                result = silent.changed() => if result.is_err() { return },
                Some(_ended) = workers.join_next() => {}
                () = time::sleep_until(look_at_paths), if !peers.is_empty() => {
                    let is_new = self.engine.datapath().look_at_paths().await;
                    let pause = if is_new { PATH_ANSWER } else { LOOK_AT_PATHS };
                    look_at_paths = Instant::now() + pause;
                    last = None;
                }
                () = time::sleep(LOOK_AT_PORTS), if !self.taken.borrow().is_empty() => {}
                () = time::sleep(RETRY), if last.is_none() => {}
                _ = resync.tick() => {
                    // Also makes the datapath doubt what it knows of the kernel.
                    for difference in self.engine.datapath().drift().await {
                        warn!(%difference, "the kernel was changed by somebody else; it is set right");
                    }
                    last = None;
                    self.look_at_mounts().await;
                    if let Ok(servers) = (self.name_servers)() {
                        self.engine.datapath().set_upstreams(servers).await;
                    }
                }
            }
        }
    }

    /// Says which users' containers are to be in networks of the cluster.
    fn describe_containers(&self, wishes: &[ContainerWish]) {
        self.description.send_if_modified(|description| {
            let is_news = description.containers != wishes;
            if is_news {
                description.containers = wishes.to_vec();
            }
            is_news
        });
    }

    /// Takes the ports of the node that `desired` publishes, and leaves those to other programs that they have.
    async fn reserve_ports(&self, desired: &mut [NetworkState]) {
        let wanted = network::published(desired);
        let engine = &self.engine;
        let mut taken = engine.datapath().reserve_ports(wanted).await;
        for (port, user) in &mut taken {
            user.held_for = engine
                .port_holder(*port)
                .map(|name| format!("container {name}"));
        }
        network::leave(desired, &taken);
        self.taken.send_if_modified(|known| {
            let is_changed = *known != taken;
            for (port, user) in taken.iter().filter(|(port, _)| !known.contains_key(port)) {
                warn!("{}", network::not_published(*port, user));
            }
            *known = taken;
            is_changed
        });
    }

    /// Keeps [`Self::silent`] as it is, while there are other nodes.
    async fn ask_nodes(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        let has_peers =
            |set: &Option<Arc<Assignments>>| set.as_ref().is_some_and(|set| !set.peers.is_empty());
        while assignments.wait_for(has_peers).await.is_ok() {
            let found = self.engine.datapath().silent_nodes().await;
            self.silent.send_if_modified(|silent| {
                let is_changed = *silent != found;
                *silent = found;
                is_changed
            });
            time::sleep(ASK_NODES).await;
        }
    }

    fn note(&self, problems: Vec<String>, errors: &[ApplyError]) {
        let mut texts = problems;
        texts.extend(errors.iter().map(error_chain));
        let mut known = self.network_errors.lock();
        for text in texts.iter().filter(|text| !known.contains(text)) {
            error!(error = text, "network differs from its desired state");
        }
        *known = texts;
    }

    fn tasks(&self) -> MutexGuard<'_, BTreeMap<TaskId, Entry>> {
        self.tasks.lock()
    }

    fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock()
    }
}
