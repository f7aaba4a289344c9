//! One node, put together: its agent, and its part in a swarm when it has one.

mod join;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use shoal_manager::{Founding, InitOptions, Manager};
use shoal_node_agent::Agent;
use shoal_transport::identity::{Credentials, NodeKey};
use shoal_types::{
    NodeId,
    object::{NodeState, UnlockKey},
    wire::Farewell,
};
use tokio::{
    sync::{Mutex, watch},
    time,
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    address::AddressError,
    home::{Home, HomeError, Membership},
    joining::Joining,
    member::{Member, MemberError, Parts, ServeApi},
    place::Place,
    translate,
};

/// Raft identity of the first manager. Later ones take theirs at random.
const FIRST_RAFT: u64 = 1;

/// How long a daemon that is in no swarm waits, before it answers, for what an earlier one left to go.
const LEFTOVERS: Duration = Duration::from_secs(15);

/// How long the answer to `swarm init` waits for this node to be able to run tasks.
const READY_WITHIN: Duration = Duration::from_secs(3);

/// systemd answers at once, or has other things to do.
const SYSTEMD_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a manager that leaves waits for the others to agree.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(crate) enum InitError {
    #[error(
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one."
    )]
    AlreadyMember,
    #[error(transparent)]
    Home(#[from] HomeError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("make the swarm's certificate authority")]
    Authority(#[from] shoal_transport::ca::AuthorityError),
    #[error(transparent)]
    Member(#[from] MemberError),
    #[error("initialise the swarm")]
    Init(#[from] shoal_manager::InitError),
    #[error(
        "this node is not part of a swarm, so there is no state to go on with: leave out --force-new-cluster"
    )]
    NoSwarm,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one."
    )]
    AlreadyMember,
    #[error(transparent)]
    Home(#[from] HomeError),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("{0}")]
    Refused(String),
    #[error("no manager of the swarm could be reached: {0}")]
    Failed(String),
    /// As yet: they may be starting.
    #[error("no manager of the swarm answers: {0}")]
    Unreachable(String),
    /// Docker's words, with the reason.
    #[error(
        "Timeout was reached before node joined: no manager answers ({0}). The attempt to join the swarm will continue in \
         the background. Use the \"docker info\" command to see the current swarm status of your node, and \
         \"docker swarm leave\" to end it."
    )]
    Later(String),
    #[error(transparent)]
    Member(#[from] MemberError),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaveError {
    #[error("This node is not part of a swarm")]
    NotMember,
    /// Docker's words.
    #[error(
        "You are attempting to leave the swarm on a node that is participating as a manager. {consequence} \
         Use `--force` to ignore this message."
    )]
    Manager { consequence: String },
    #[error(transparent)]
    Home(#[from] HomeError),
}

/// A node. Clones are handles to the same one.
#[derive(Clone)]
pub(crate) struct Node {
    inner: Arc<Inner>,
}

/// What has become of a join whose managers did not answer at once.
#[derive(Debug, Clone)]
pub(crate) enum Attempt {
    /// It is tried again and again; the text says what came of the last time.
    Waits(String),
    /// The managers refused the node.
    Refused(String),
}

struct Inner {
    parts: Parts,
    member: RwLock<Option<Arc<Member>>>,
    /// It has a part in a swarm, and cannot read its keys as yet.
    is_locked: AtomicBool,
    /// The join that goes on in the background, and what ends it.
    attempt: RwLock<Option<(Attempt, CancellationToken)>>,
    /// Held over the whole of an init, join or leave, so that two of them can't mix.
    changing: Mutex<()>,
    /// The daemon ends, and waits for no more answers.
    ending: CancellationToken,
}

impl Node {
    /// Takes up what the home remembers: in a swarm its part is taken up again; in none, whatever an
    /// earlier membership left running is taken away.
    pub(crate) async fn open(
        home: Home,
        agent: Agent,
        serve_api: ServeApi,
    ) -> Result<Self, InitError> {
        let parts = Parts {
            home: Arc::new(home),
            agent,
            serve_api,
            failed: watch::Sender::default(),
        };
        let mut is_locked = false;
        let member = if let Some(membership) = parts.home.membership()? {
            is_locked = parts.home.is_locked()?;
            if is_locked {
                warn!("the swarm is locked: unlock this manager with \"shoal swarm unlock\"");
                None
            } else {
                Some(take_up(&parts, membership).await?)
            }
        } else {
            if !parts.agent.assignments().tasks.is_empty() {
                parts.home.check_no_swarm()?;
            }
            // What cannot be taken away now is tried again and again, and must not keep the
            // daemon from answering.
            if time::timeout(LEFTOVERS, parts.agent.leave()).await.is_err() {
                warn!("containers of an earlier swarm are still being removed");
            }
            None
        };
        let node = Self {
            inner: Arc::new(Inner {
                parts,
                member: RwLock::new(member),
                is_locked: AtomicBool::new(is_locked),
                attempt: RwLock::default(),
                changing: Mutex::default(),
                ending: CancellationToken::new(),
            }),
        };
        let home = &node.inner.parts.home;
        if node.member().is_some() || is_locked {
            // The daemon may have been killed between the join and this.
            Joining::forget(home)?;
        } else if let Some(joining) = Joining::remembered(home) {
            node.go_on_joining(joining, "the daemon has just started".to_owned());
        }
        Ok(node)
    }

    pub(crate) fn agent(&self) -> &Agent {
        &self.inner.parts.agent
    }

    /// The node's part in a swarm, when it has one.
    pub(crate) fn member(&self) -> Option<Arc<Member>> {
        self.inner.member.read().clone()
    }

    /// Waits until the manager half cannot go on because its disk failed, and gives the reason.
    pub(crate) async fn failed(&self) -> String {
        let mut failed = self.inner.parts.failed.subscribe();
        let reason = failed.wait_for(Option::is_some).await;
        reason
            .expect("the node holds the sender")
            .clone()
            .expect("it was waited for")
    }

    /// The manager half, when the node is a manager.
    pub(crate) fn manager(&self) -> Option<Manager> {
        self.member()?.manager()
    }

    fn set_member(&self, member: Option<Arc<Member>>) {
        *self.inner.member.write() = member;
    }

    /// Whether this node waits for the unlock key of its swarm.
    pub(crate) fn is_locked(&self) -> bool {
        self.inner.is_locked.load(Ordering::Acquire)
    }

    /// Takes part again in a swarm that was locked; `false` if this is not its key.
    pub(crate) async fn unlock(&self, key: UnlockKey) -> Result<bool, InitError> {
        let _changing = self.inner.changing.lock().await;
        let parts = &self.inner.parts;
        if !self.is_locked() {
            return Ok(true);
        }
        if !parts.home.unlock(key)? {
            return Ok(false);
        }
        let membership = parts.home.membership()?.ok_or(InitError::NoSwarm)?;
        let member = take_up(parts, membership).await?;
        self.set_member(Some(member));
        self.inner.is_locked.store(false, Ordering::Release);
        info!("the swarm is unlocked on this manager");
        Ok(true)
    }

    /// Makes a new swarm with this node as its manager.
    pub(crate) async fn init(
        &self,
        place: Place,
        edit: impl FnOnce(&mut InitOptions),
    ) -> Result<NodeId, InitError> {
        let _changing = self.inner.changing.lock().await;
        if self.member().is_some() || self.is_locked() {
            return Err(InitError::AlreadyMember);
        }
        let parts = &self.inner.parts;
        if parts.agent.is_in_memory() {
            return Err(MemberError::InMemory.into());
        }
        let home = &parts.home;
        self.end_attempt()?;
        // What an init that failed half-way left is not part of a new swarm.
        home.forget_swarm()?;
        let node = NodeId::from_random(rand::random());
        let membership = Membership {
            node,
            raft: Some(FIRST_RAFT),
            listen: place.listen,
            advertise: place.advertise,
            data_path: place.data_path,
            managers: Vec::new(),
        };
        let made = self.make_swarm(&membership, edit).await;
        let member = match made {
            Ok(member) => member,
            Err(error) => {
                parts.agent.set_data_addr(None);
                home.forget_swarm()?;
                return Err(error);
            }
        };
        info!(node.id = %node, "swarm initialised");
        member.keep();
        self.set_member(Some(member));
        Ok(node)
    }

    async fn make_swarm(
        &self,
        membership: &Membership,
        edit: impl FnOnce(&mut InitOptions),
    ) -> Result<Arc<Member>, InitError> {
        let parts = &self.inner.parts;
        let key = NodeKey::generate();
        let founding = Founding::new(membership.node, &key.signing_request())?;
        let mut advertised = None;
        let mut credentials = None;
        if membership.listen.is_some() {
            let place = Place {
                listen: membership.listen,
                advertise: membership.advertise.clone(),
                data_path: membership.data_path.clone(),
            };
            // Looked at before anything is made.
            let (addr, _data) = place.resolve([])?;
            advertised = Some(addr);
            let root = founding.trust.root_certificate.clone();
            let made = Credentials::new(key, founding.certificate.clone(), root);
            let made = made.map_err(MemberError::from)?;
            parts.home.save_credentials(&made)?;
            credentials = Some(made);
        }
        let (member, manager) =
            Member::found(parts.clone(), membership.clone(), credentials).await?;
        let mut options = InitOptions::new(&founding, parts.agent.description());
        edit(&mut options);
        match advertised {
            Some(addr) => {
                options.addr = addr.ip().to_string();
                options.manager_addr = addr.to_string();
            }
            None => "127.0.0.1".clone_into(&mut options.addr),
        }
        let initialised = async {
            manager.init(options).await?;
            member.keep_lock().await?;
            Ok::<(), InitError>(parts.home.remember(membership)?)
        };
        if let Err(error) = initialised.await {
            member.shutdown().await;
            parts.agent.leave().await;
            return Err(error);
        }
        wait_ready(&manager, membership.node).await;
        Ok(member)
    }

    /// Goes on with the state of this manager alone, when the majority of managers is lost for good. It is reached at
    /// `place` from now on, as far as that says anything.
    pub(crate) async fn force_new(&self, place: Place) -> Result<NodeId, InitError> {
        let _changing = self.inner.changing.lock().await;
        let member = self.member().ok_or(InitError::NoSwarm)?;
        member.take_over(place).await?;
        let node = member.node();
        if let Some(manager) = member.manager() {
            wait_ready(&manager, node).await;
        }
        Ok(node)
    }

    /// Leaves the swarm: its tasks on this node are stopped and its state is erased.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), LeaveError> {
        let mut is_joining = self.end_attempt()?;
        let _changing = self.inner.changing.lock().await;
        is_joining |= self.end_attempt()?;
        if self.is_locked() {
            let parts = &self.inner.parts;
            parts.agent.leave().await;
            parts.home.forget_swarm()?;
            self.inner.is_locked.store(false, Ordering::Release);
            info!("left a swarm that was locked");
            return Ok(());
        }
        let Some(member) = self.member() else {
            return if is_joining {
                info!("joining the swarm was given up");
                Ok(())
            } else {
                Err(LeaveError::NotMember)
            };
        };
        if !force {
            member.wait_demoted().await;
        }
        if let Some(manager) = member.manager() {
            if !force {
                return Err(LeaveError::Manager {
                    consequence: consequence(&manager),
                });
            }
            member.say_farewell(Farewell::Leave).await;
            match time::timeout(GOODBYE_TIMEOUT, member.say_goodbye()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    let error = translate::chain(&error);
                    warn!(error, "the other managers do not know that this one left");
                }
                Err(_elapsed) => warn!("the other managers did not answer; leaving all the same"),
            }
        } else {
            member.say_farewell(Farewell::Leave).await;
        }
        member.shutdown().await;
        let parts = &self.inner.parts;
        parts.agent.leave().await;
        // Once more, now that there is no session any more: one that began after the first word has taken it back.
        member.say_farewell(Farewell::Leave).await;
        parts.agent.set_data_addr(None);
        parts.home.forget_swarm()?;
        info!(node.id = %member.node(), "left the swarm");
        self.set_member(None);
        Ok(())
    }

    /// Ends both halves; containers and networks go on.
    pub(crate) async fn shutdown(&self) {
        self.inner.parts.home.announce_end();
        self.inner.ending.cancel();
        if let Some((_, stop)) = &*self.inner.attempt.read() {
            stop.cancel();
        }
        if let Some(member) = self.member().filter(|member| member.is_missed()) {
            let farewell = if is_going_down().await {
                Farewell::Shutdown
            } else {
                Farewell::Restart
            };
            member.say_farewell(farewell).await;
        }
        self.inner.parts.agent.shutdown().await;
        let _changing = self.inner.changing.lock().await;
        if let Some(member) = self.member() {
            member.shutdown().await;
        }
    }
}

/// Takes part as the home remembers.
async fn take_up(parts: &Parts, membership: Membership) -> Result<Arc<Member>, InitError> {
    let in_cluster = membership.listen.is_some();
    let credentials = in_cluster.then(|| parts.home.credentials()).transpose()?;
    let member = Member::start(parts.clone(), membership, credentials).await?;
    member.keep();
    Ok(member)
}

/// What is created next finds a node to run on, and whoever asks where it is the right address.
async fn wait_ready(manager: &Manager, node: NodeId) {
    let mut states = manager.control().watch();
    let ready = states.wait_for(|state| {
        state.node(&node).is_some_and(|node| {
            let reached = node.manager.as_ref().map(|manager| manager.addr.as_str());
            let is_there =
                reached.is_none_or(|addr| addr.is_empty() || addr.contains(&node.status.addr));
            node.status.state == NodeState::Ready && is_there
        })
    });
    if time::timeout(READY_WITHIN, ready).await.is_err() {
        warn!(node.id = %node, "the node is not ready yet");
    }
}

/// Whether the machine goes down, and the containers with it, rather than the daemon alone.
pub(crate) async fn is_going_down() -> bool {
    // As sd_booted(3) asks.
    if !Path::new("/run/systemd/system").exists() {
        // The first process of a container takes all others of it with it.
        return std::process::id() == 1;
    }
    let mut ask = tokio::process::Command::new("systemctl");
    let asked = ask.arg("is-system-running").kill_on_drop(true).output();
    let said = time::timeout(SYSTEMD_TIMEOUT, asked).await;
    said.is_ok_and(|said| said.is_ok_and(|said| said.stdout.trim_ascii() == b"stopping"))
}

/// Docker's sentence for what the swarm loses with this manager.
fn consequence(manager: &Manager) -> String {
    let state = manager.control().local_state();
    let managers = state.nodes().filter(|node| node.manager.is_some()).count();
    match managers {
        0 | 1 => {
            "Removing the last manager erases all current state of the swarm.".to_owned()
        }
        2 => "Leaving the swarm will leave the other manager without a quorum. Demote this node first \
              (`docker node demote`)."
            .to_owned(),
        more => format!(
            "Leaving the swarm will leave you with {} managers, of which {} are needed for a quorum. Demote this \
             node first (`docker node demote`), and the others do not count it any more.",
            more - 1,
            (more - 1) / 2 + 1
        ),
    }
}
