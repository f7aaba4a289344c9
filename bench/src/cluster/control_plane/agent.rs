//! A simulated agent. It speaks the real protocol over TLS, and its tasks start and stop at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result, bail};
use shoal_transport::{
    clock,
    cluster::{self, ClusterTls},
    identity::{Credentials, NodeKey},
    session,
    token::JoinToken,
};
use shoal_types::{
    ContainerStatus, Desired, NodeId, TaskId, TaskState, TaskStatus,
    capacity::Capacity,
    format::FeatureLevel,
    object::{NodeDescription, Task},
    spec::Availability,
    wire::{
        AgentMessage, DataPeer, JoinAnswer, JoinRequest, ManagerMessage, NodeUsage, Purpose,
        TaskUsage,
    },
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until},
};

const MEMORY: u64 = 64 << 30;
const JOIN_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY: Duration = Duration::from_millis(300);

/// The observations of one agent.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// The tasks in the agent's assignments, including ended ones.
    pub(super) held: AtomicUsize,
    /// The tasks whose start the managers have committed, since the agent joined.
    pub(super) started: AtomicUsize,
    /// The nodes that the leader has ever called down.
    pub(super) down: Mutex<BTreeSet<NodeId>>,
    /// The sessions in which the agent has received its assignments.
    pub(super) sessions: AtomicUsize,
}

pub(super) struct Agent {
    pub(super) id: NodeId,
    pub(super) counts: Arc<Counts>,
    description: NodeDescription,
    tls: ClusterTls,
    /// Each task's state, and the last state that the managers have committed.
    tasks: BTreeMap<TaskId, (TaskState, TaskState)>,
    watches_peers: bool,
}

impl Agent {
    /// Joins the cluster as the agent `number`. The first one watches the other nodes.
    pub(super) async fn join(number: usize, leader: &str, token: &JoinToken) -> Result<Self> {
        let (id, key) = (NodeId::from_random(rand::random()), NodeKey::generate());
        let description = describe(number)?;
        let request = JoinRequest {
            secret: token.secret,
            node: id,
            signing_request: key.signing_request(),
            availability: Availability::Active,
            description: description.clone(),
            now: clock::now(),
        };

        let (stream, _root) = cluster::connect_to_join(leader, token.digest).await?;
        let accepted = match cluster::ask(stream, &request, JOIN_TIMEOUT).await? {
            JoinAnswer::Accepted(accepted) => accepted,
            other => bail!("agent {number} failed to join: {other:?}"),
        };
        let credentials = Credentials::new(key, accepted.certificate, accepted.root_certificate)?;
        Ok(Self {
            id,
            counts: Arc::default(),
            description,
            tls: ClusterTls::new(watch::channel(credentials).1),
            tasks: BTreeMap::new(),
            watches_peers: number == 0,
        })
    }

    /// Keeps a session with the leader, which is one of `managers`.
    pub(super) async fn run(mut self, managers: Arc<[String]>) {
        for manager in managers.iter().cycle() {
            // The managers' figures show the failures that matter: elections, and nodes that are down.
            drop(self.serve(manager).await);
            sleep(RETRY).await;
        }
    }

    async fn serve(&mut self, manager: &str) -> Result<()> {
        let stream = self.tls.connect(manager, None, Purpose::Session).await?;
        let (mut sender, mut receiver) = session::open::<AgentMessage, ManagerMessage, _>(stream);
        let (node, description) = (self.id, self.description.clone());
        sender
            .send(&AgentMessage::Hello { node, description })
            .await?;

        let mut period = Duration::from_secs(1);
        let mut beat_at = Instant::now() + period;
        let mut usage_at = Instant::now() + NodeUsage::INTERVAL.mul_f64(rand::random());
        loop {
            let messages = tokio::select! {
                message = receiver.receive() => {
                    self.handle(message?.context("the session has ended")?, &mut period)?
                }
                () = sleep_until(beat_at) => {
                    beat_at = Instant::now() + period;
                    vec![AgentMessage::Heartbeat]
                }
                () = sleep_until(usage_at) => {
                    usage_at = Instant::now() + NodeUsage::INTERVAL;
                    vec![AgentMessage::Usage(Box::new(self.usage()))]
                }
            };
            for message in messages {
                sender.send(&message).await?;
            }
        }
    }

    fn handle(
        &mut self,
        message: ManagerMessage,
        period: &mut Duration,
    ) -> Result<Vec<AgentMessage>> {
        let (generation, tasks) = match message {
            ManagerMessage::Welcome { heartbeat } => {
                *period = heartbeat;
                return Ok(vec![AgentMessage::Heartbeat]);
            }
            ManagerMessage::Assignments(set) => {
                let known: BTreeSet<TaskId> = set.tasks.iter().map(|task| task.id).collect();
                self.tasks.retain(|id, _| known.contains(id));
                self.note_peers(&set.peers);
                self.counts.sessions.fetch_add(1, Relaxed);
                (set.generation, set.tasks)
            }
            ManagerMessage::Changes(changes) => {
                for id in &changes.tasks_gone {
                    self.tasks.remove(id);
                }
                self.note_peers(changes.peers.as_deref().unwrap_or_default());
                if let Some(extensions) = &changes.extensions {
                    self.note_peers(&extensions.peer_changes.set);
                }
                (changes.to, changes.tasks)
            }
            ManagerMessage::StatusAccepted(accepted) => {
                for (id, state) in accepted {
                    self.note_accepted(id, state);
                }
                return Ok(Vec::new());
            }
            ManagerMessage::Refused { reason } => bail!("refused: {reason}"),
            ManagerMessage::Elsewhere { .. } => bail!("another manager is the leader"),
            _other => return Ok(Vec::new()),
        };

        let statuses: Vec<_> = tasks.iter().filter_map(|task| self.advance(task)).collect();
        self.counts.held.store(self.tasks.len(), Relaxed);
        let report = (!statuses.is_empty()).then_some(AgentMessage::Status(statuses));
        Ok(report
            .into_iter()
            .chain([AgentMessage::Applied(generation)])
            .collect())
    }

    /// Brings a task to its desired state. Returns its status, unless the managers have that.
    fn advance(&mut self, task: &Task) -> Option<(TaskId, TaskStatus)> {
        let (wanted, message) = match task.desired {
            Desired::Ready => (TaskState::Ready, "prepared"),
            desired if desired.wants_run() => (TaskState::Running, "started"),
            _stop => (TaskState::Shutdown, "shutdown"),
        };
        let known = task.status.state;
        let (state, accepted) = self.tasks.entry(task.id).or_insert((known, known));
        *state = wanted.max(*state);

        let status = TaskStatus {
            state: *state,
            at: clock::now(),
            message: message.into(),
            container: Some(ContainerStatus {
                id: task.id.container(),
                pid: 1000,
                exit_code: 0,
            }),
            ..TaskStatus::default()
        };
        (state > accepted).then_some((task.id, status))
    }

    fn note_accepted(&mut self, id: TaskId, state: TaskState) {
        if let Some((_, accepted)) = self.tasks.get_mut(&id).filter(|(_, known)| *known < state) {
            *accepted = state;
            self.counts
                .started
                .fetch_add(usize::from(state == TaskState::Running), Relaxed);
        }
    }

    fn note_peers(&self, peers: &[DataPeer]) {
        if self.watches_peers
            && let Ok(mut down) = self.counts.down.lock()
        {
            down.extend(
                peers
                    .iter()
                    .filter(|peer| peer.is_down)
                    .map(|peer| peer.node),
            );
        }
    }

    fn usage(&self) -> NodeUsage {
        let running = self
            .tasks
            .iter()
            .filter(|(_, (state, _))| *state == TaskState::Running);
        NodeUsage {
            at: clock::now(),
            interval: NodeUsage::INTERVAL,
            tasks: running.map(|(id, _)| (*id, TaskUsage::default())).collect(),
            ..NodeUsage::default()
        }
    }
}

fn describe(number: usize) -> Result<NodeDescription> {
    let address = u32::from(Ipv4Addr::new(10, 128, 0, 1)) + u32::try_from(number)?;
    let mut description = NodeDescription {
        hostname: format!("agent{number}"),
        engine_version: env!("CARGO_PKG_VERSION").to_owned(),
        data_addr: Some(Ipv4Addr::from(address).into()),
        ..NodeDescription::default()
    };
    "linux".clone_into(&mut description.platform.os);
    std::env::consts::ARCH.clone_into(&mut description.platform.architecture);
    description.resources.nano_cpus = 16_000_000_000;
    description.resources.memory_bytes = MEMORY;
    description.extensions.capacity = Capacity::of_machine(MEMORY, u64::MAX);
    description.extensions.feature_level = FeatureLevel::CURRENT;
    Ok(description)
}
