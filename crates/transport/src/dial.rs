//! Connects an agent to a local or remote manager.
//!
//! An agent reaches the manager in its own process through an in-process pipe, and other managers through the cluster
//! port. The protocol is the same.

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_types::{
    text::error_chain,
    wire::{ManagerPeer, Purpose},
};
use tokio::sync::mpsc;

pub use crate::managers::Managers;
use crate::{
    cluster::{ClusterTls, ConnectError},
    session,
    stream::Stream,
};

/// The number of connections that may wait to be accepted. An agent has one session at a time, plus
/// reply streams.
const BACKLOG: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("no manager runs on this node")]
    NoneHere,
    #[error("this node does not know any manager's address")]
    NoneKnown,
    #[error("the session that requested this stream has ended")]
    NoSession,
    /// Holds the error of each manager that was tried.
    #[error("no manager can be reached: {}", .0.iter().map(error_chain).collect::<Vec<_>>().join("; "))]
    Unreachable(Vec<ConnectError>),
}

/// Opens connections to a manager. Clones share their state.
#[derive(Debug, Clone)]
pub struct Dialer {
    local: Option<Local>,
    remote: Option<Remote>,
    /// The route of the latest session. Replies must go to the same manager.
    session: Arc<Mutex<Option<Route>>>,
}

type Local = mpsc::Sender<(Purpose, Stream)>;

#[derive(Debug, Clone)]
struct Remote {
    tls: ClusterTls,
    managers: Managers,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Route {
    Local,
    Remote(ManagerPeer),
}

/// Accepts the connections that are opened within this process.
#[derive(Debug)]
pub struct Listener {
    local: mpsc::Receiver<(Purpose, Stream)>,
}

/// Returns an in-process dialer and its listener.
pub fn local() -> (Dialer, Listener) {
    let (to, from) = mpsc::channel(BACKLOG);
    (Dialer::new(Some(to), None), Listener { local: from })
}

/// Returns a dialer for managers on other machines, and its list of managers, which starts empty.
pub fn remote(tls: ClusterTls) -> (Dialer, Managers) {
    let managers = Managers::default();
    let remote = Remote {
        tls,
        managers: managers.clone(),
    };
    (Dialer::new(None, Some(remote)), managers)
}

impl Dialer {
    fn new(local: Option<Local>, remote: Option<Remote>) -> Self {
        Self {
            local,
            remote,
            session: Arc::default(),
        }
    }

    /// Returns a dialer for a manager node. It prefers `local` while this node is the leader or no leader is known, and
    /// `remote` otherwise. If one fails, it tries the other.
    pub fn both(local: Self, remote: Self) -> Self {
        Self::new(local.local.or(remote.local), remote.remote.or(local.remote))
    }

    /// Opens a session.
    pub async fn dial(&self) -> Result<Stream, DialError> {
        self.dial_for(Purpose::Session).await
    }

    /// Opens a connection for `purpose`, trying the managers in turn. A reply or an image request goes only to the
    /// manager that holds the session.
    pub async fn dial_for(&self, purpose: Purpose) -> Result<Stream, DialError> {
        let routes = match purpose {
            Purpose::Reply { .. } | Purpose::Image => {
                let session = self.session.lock().clone();
                vec![session.ok_or(DialError::NoSession)?]
            }
            // Only the leader holds sessions, and without one any manager can show the page.
            Purpose::Page => {
                let (mut routes, session) = (self.routes(), self.session.lock().clone());
                routes.sort_by_key(|route| Some(route) != session.as_ref());
                routes
            }
            _ => self.routes(),
        };
        if routes.is_empty() {
            return Err(DialError::NoneKnown);
        }
        let mut failures = Vec::new();
        for route in routes {
            match self.connect(&route, purpose).await {
                Ok(stream) => {
                    if purpose == Purpose::Session {
                        *self.session.lock() = Some(route);
                    }
                    return Ok(stream);
                }
                Err(Some(failure)) => failures.push(failure),
                Err(None) => {}
            }
        }
        Err(if failures.is_empty() {
            DialError::NoneHere
        } else {
            DialError::Unreachable(failures)
        })
    }

    /// Opens a connection to one manager, within this process if it runs on this node.
    pub async fn dial_manager(
        &self,
        peer: &ManagerPeer,
        purpose: Purpose,
    ) -> Result<Stream, DialError> {
        let route = match &self.remote {
            Some(remote) if remote.tls.credentials().identity().node != peer.node => {
                Route::Remote(peer.clone())
            }
            _ => Route::Local,
        };
        let connected = self.connect(&route, purpose).await;
        connected.map_err(|failure| match failure {
            Some(failure) => DialError::Unreachable(vec![failure]),
            None => DialError::NoneHere,
        })
    }

    /// Records that the session's manager has stopped answering, so that the next session uses another.
    pub fn session_is_silent(&self) {
        if let (Some(Route::Remote(peer)), Some(remote)) = (&*self.session.lock(), &self.remote) {
            remote.managers.silent(peer.node);
        }
    }

    /// Makes the next session prefer a manager on another node, if one is known.
    pub fn ask_another_node(&self) {
        let Some(remote) = &self.remote else { return };
        let here = remote.tls.credentials().identity().node;
        let order = remote.managers.order(&mut rand::rng());
        let other = order.into_iter().find(|peer| peer.node != here);
        remote.managers.prefer(other);
    }

    /// Returns the known managers; `None` if this dialer reaches only the local manager.
    pub fn managers(&self) -> Option<&Managers> {
        self.remote.as_ref().map(|remote| &remote.managers)
    }

    /// Returns the routes to managers, in the order in which to try them.
    fn routes(&self) -> Vec<Route> {
        let Some(remote) = &self.remote else {
            return vec![Route::Local];
        };
        let order = remote.managers.order(&mut rand::rng());
        if self.local.is_none() {
            return order.into_iter().map(Route::Remote).collect();
        }
        let here = remote.tls.credentials().identity().node;
        let leader = remote
            .managers
            .preferred()
            .filter(|leader| leader.node != here);
        let others = order.into_iter().filter(|peer| peer.node != here);
        let mut routes: Vec<Route> = others.map(Route::Remote).collect();
        routes.insert(usize::from(leader.is_some()), Route::Local);
        routes
    }

    /// Returns `Err(None)` if the route is local and no manager runs on this node.
    async fn connect(
        &self,
        route: &Route,
        purpose: Purpose,
    ) -> Result<Stream, Option<ConnectError>> {
        match (route, &self.local, &self.remote) {
            (Route::Local, Some(local), _) => {
                let (near, far) = session::local_stream();
                let sent = local.send((purpose, Box::new(far))).await;
                sent.map_err(|_closed| None)?;
                Ok(Box::new(near))
            }
            (Route::Remote(peer), _, Some(remote)) => {
                let connected = remote.tls.connect(&peer.addr, Some(peer.node), purpose);
                match connected.await {
                    Ok(stream) => {
                        remote.managers.succeeded(peer.node);
                        Ok(stream)
                    }
                    Err(error) => {
                        remote.managers.failed(peer.node);
                        Err(Some(error))
                    }
                }
            }
            _ => Err(None),
        }
    }
}

impl Listener {
    /// Returns the next connection and its purpose, or `None` once all dialers are dropped.
    pub async fn accept(&mut self) -> Option<(Purpose, Stream)> {
        self.local.recv().await
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::spec::Role;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        sync::watch,
    };
    use tokio_util::sync::{CancellationToken, DropGuard};

    use super::*;
    use crate::{
        cluster::Incoming,
        testing::{Swarm, node},
    };

    /// A fake manager that responds with its number.
    struct Peer {
        known_as: ManagerPeer,
        purposes: mpsc::UnboundedReceiver<Purpose>,
        _stop: DropGuard,
    }

    impl Peer {
        async fn start(swarm: &Swarm, n: u8) -> Self {
            let tls = tls(swarm, n, Role::Manager);
            let listener = tls.bind(([127, 0, 0, 1], 0).into()).await.expect("bound");
            let addr = listener.local_addr().expect("a local address").to_string();
            let (said, purposes) = mpsc::unbounded_channel();
            let handler = move |mut incoming: Incoming| {
                let _ = said.send(incoming.purpose);
                tokio::spawn(async move { incoming.stream.write_all(&[n]).await });
            };
            let stop = CancellationToken::new();
            tokio::spawn(listener.run(Arc::new(handler), stop.clone()));
            Self {
                known_as: ManagerPeer {
                    node: node(n),
                    addr,
                },
                purposes,
                _stop: stop.drop_guard(),
            }
        }
    }

    fn tls(swarm: &Swarm, n: u8, role: Role) -> ClusterTls {
        ClusterTls::new(watch::channel(swarm.credentials(n, role)).1)
    }

    async fn number(stream: Result<Stream, DialError>) -> u8 {
        let mut number = [0];
        let mut stream = stream.expect("dialed");
        stream.read_exact(&mut number).await.expect("read");
        number[0]
    }

    /// Serves as this node's own manager, with the number 0.
    fn serve_here(mut listener: Listener) {
        tokio::spawn(async move {
            while let Some((_, mut stream)) = listener.accept().await {
                stream.write_all(&[0]).await.expect("written");
                // Keep the stream open until the client has read the response.
                tokio::spawn(async move { stream.read(&mut [0]).await });
            }
        });
    }

    /// Returns a manager address at which nothing listens.
    fn gone(n: u8) -> (ManagerPeer, tokio::net::TcpSocket) {
        let held = tokio::net::TcpSocket::new_v4().expect("a socket");
        held.bind(([127, 0, 0, 1], 0).into()).expect("bound");
        let addr = held.local_addr().expect("a local address").to_string();
        let node = node(n);
        (ManagerPeer { node, addr }, held)
    }

    #[tokio::test]
    async fn a_local_listener_receives_the_type_of_each_connection() {
        let (dialer, mut listener) = local();
        assert!(dialer.managers().is_none());
        let reply = dialer.dial_for(Purpose::Reply { ticket: 3 }).await;
        assert!(matches!(reply.err(), Some(DialError::NoSession)));
        let _session = dialer.dial().await.expect("dialed");
        let (purpose, _stream) = listener.accept().await.expect("accepted");
        assert_eq!(purpose, Purpose::Session);
        let reply = Purpose::Reply { ticket: 3 };
        let _stream = dialer.dial_for(reply).await.expect("dialed");
        let (purpose, _stream) = listener.accept().await.expect("accepted");
        assert_eq!(purpose, reply);
        drop(listener);
        assert!(matches!(
            dialer.dial().await.err(),
            Some(DialError::NoneHere)
        ));
    }

    #[tokio::test]
    async fn a_worker_replies_to_the_manager_that_sent_the_request() {
        let swarm = Swarm::new(1);
        let (mut one, mut two) = (Peer::start(&swarm, 1).await, Peer::start(&swarm, 2).await);
        let (dialer, managers) = remote(tls(&swarm, 9, Role::Worker));
        assert!(matches!(
            dialer.dial().await.err(),
            Some(DialError::NoneKnown)
        ));
        managers.set(vec![one.known_as.clone(), two.known_as.clone()]);
        managers.prefer(Some(two.known_as.clone()));
        assert_eq!(number(dialer.dial().await).await, 2);
        // The leader has changed, but the ticket belongs to the old one.
        managers.prefer(Some(one.known_as.clone()));
        let reply = Purpose::Reply { ticket: 3 };
        assert_eq!(number(dialer.dial_for(reply).await).await, 2);
        assert_eq!(number(dialer.dial_for(Purpose::Renew).await).await, 1);
        assert_eq!(two.purposes.recv().await, Some(Purpose::Session));
        assert_eq!(two.purposes.recv().await, Some(reply));
        assert_eq!(one.purposes.recv().await, Some(Purpose::Renew));
    }

    #[tokio::test]
    async fn dialing_falls_back_to_another_manager_if_the_leader_is_gone() {
        let swarm = Swarm::new(1);
        let one = Peer::start(&swarm, 1).await;
        let (leader, _held) = gone(2);
        let (dialer, managers) = remote(tls(&swarm, 9, Role::Worker));
        managers.set(vec![one.known_as.clone(), leader.clone()]);
        managers.prefer(Some(leader));
        assert_eq!(number(dialer.dial().await).await, 1);
        assert_eq!(managers.preferred(), None);
    }

    #[tokio::test]
    async fn the_connection_error_includes_every_unreachable_manager() {
        let swarm = Swarm::new(1);
        let ((one, _held), (two, _also)) = (gone(1), gone(2));
        // A different node now has the manager's address.
        let mut three = Peer::start(&swarm, 4).await.known_as;
        three.node = node(3);
        let (dialer, managers) = remote(tls(&swarm, 9, Role::Worker));
        managers.set(vec![one.clone(), two.clone(), three]);
        let error = dialer.dial().await.err().expect("must fail");
        let text = error.to_string();
        for part in [one.addr.as_str(), two.addr.as_str(), "Connection refused"] {
            assert!(text.contains(part), "{text}");
        }
        assert!(text.starts_with("no manager can be reached: "), "{text}");
    }

    #[tokio::test]
    async fn a_manager_connects_to_itself_unless_another_node_is_the_leader() {
        let swarm = Swarm::new(1);
        let other = Peer::start(&swarm, 2).await;
        let (here, listener) = local();
        serve_here(listener);
        let (there, managers) = remote(tls(&swarm, 1, Role::Manager));
        let dialer = Dialer::both(here, there);
        let (own, _held) = gone(1);
        assert_eq!(number(dialer.dial().await).await, 0);
        managers.set(vec![own.clone(), other.known_as.clone()]);
        assert_eq!(number(dialer.dial().await).await, 0);
        managers.prefer(Some(own));
        assert_eq!(number(dialer.dial().await).await, 0);
        managers.prefer(Some(other.known_as.clone()));
        assert_eq!(number(dialer.dial().await).await, 2);
        let reply = Purpose::Reply { ticket: 1 };
        assert_eq!(number(dialer.dial_for(reply).await).await, 2);
        // The local manager may no longer receive updates.
        managers.prefer(None);
        assert_eq!(number(dialer.dial().await).await, 0);
        dialer.ask_another_node();
        assert_eq!(number(dialer.dial().await).await, 2);
        // If the leader dies, the agent asks the local manager for the new one.
        let (dead, _also) = gone(2);
        managers.prefer(Some(dead));
        assert_eq!(number(dialer.dial().await).await, 0);
        assert_eq!(number(dialer.dial_for(reply).await).await, 0);
    }

    #[tokio::test]
    async fn the_agent_of_a_demoted_node_finds_another_manager() {
        let swarm = Swarm::new(1);
        let other = Peer::start(&swarm, 2).await;
        let (here, listener) = local();
        let (there, managers) = remote(tls(&swarm, 1, Role::Manager));
        let dialer = Dialer::both(here, there);
        managers.set(vec![other.known_as.clone()]);
        drop(listener);
        assert_eq!(number(dialer.dial().await).await, 2);
        let alone = Dialer::both(local().0, remote(tls(&swarm, 1, Role::Manager)).0);
        assert!(matches!(
            alone.dial().await.err(),
            Some(DialError::NoneHere)
        ));
    }
}
