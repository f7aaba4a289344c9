//! Runs a loop for each alert, on every manager. Nothing runs while the cluster has no alert.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use shoal_raft_store::{Change, Leadership, State};
use shoal_transport::clock;
use shoal_types::{
    Id, NodeId, Timestamp,
    object::{Alert, AlertFormat, AlertState, Cluster, FaultKind, Notice, kind},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    announce,
    deliver::{cluster_id, deliver},
    notifier::{CRITICAL, Notifier, Now, View},
};
use crate::{
    cluster::{Port, has_leader},
    problems::Problem,
    propose,
};

/// A manager reports that it has no leader after this many ticks.
const NO_LEADER_TICKS: u32 = 30;
/// The longest message or command, in characters. Notices are stored in the cluster's state.
const MAX_TEXT: usize = 500;
/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const DEBOUNCE: Duration = Duration::from_millis(100);

pub(crate) async fn run(port: Arc<Port>, node: NodeId) {
    let mut states = port.store.watch();
    let (mut running, mut loops) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        for alert in states.borrow_and_update().list::<kind::Alert>() {
            if running.insert(alert.id) {
                loops.push(Box::pin(serve(&port, node, alert.clone())));
            }
        }
        // All arms are cancel-safe: the next iteration reads the newest state.
        tokio::select! {
            Some(id) = loops.next() => { running.remove(&id); }
            is_open = next_change(&mut states) => if !is_open { return },
        }
    }
}

/// Waits until the state has changed, and for [`DEBOUNCE`] longer. Returns `false` if the store is
/// closed.
async fn next_change(states: &mut watch::Receiver<Arc<State>>) -> bool {
    let is_open = states.changed().await.is_ok();
    sleep(DEBOUNCE).await;
    is_open
}

/// Serves one alert until it is removed, or moves to another stack with a rename. [`run`] then starts
/// a new loop for it. A slow receiver delays only its own alert.
async fn serve(port: &Port, node: NodeId, alert: Arc<Alert>) -> Id<kind::Alert> {
    let sender = Sender {
        port,
        node,
        alert: &alert,
        started: Instant::now(),
    };
    let mut leading: Option<(Leadership, Outbox)> = None;
    // Nothing can be committed without a leader, so this outbox is only in memory. The outage affects every stack.
    let own_state = AlertState {
        stack: String::new(),
        notices: Vec::new(),
        failure: None,
        ..alert.body.clone()
    };
    let mut own = Notifier::new(own_state, tick(&port.store.state()));
    let mut leaderless_since = None;
    loop {
        // A leader's state is complete once it announces its term, so read the term first.
        let leadership = *port.store.leadership().borrow();
        let stored = port.store.state().get(alert.id).cloned();
        let Some(stored) = stored.filter(|own| own.body.stack == alert.body.stack) else {
            return alert.id;
        };
        let tick = tick(&port.store.state());
        leading.take_if(|(term, _)| *term != leadership);
        if leadership.is_leader() {
            let (_, outbox) = leading.get_or_insert_with(|| {
                let outbox = Outbox {
                    notifier: Notifier::new(stored.body.clone(), tick),
                    announced: stored.extensions.announced.clone(),
                };
                (leadership, outbox)
            });
            sender.lead(outbox, leadership).await;
        }
        // A heartbeat from a manager without a leader would hide the outage.
        if alert.body.format != AlertFormat::Heartbeat {
            let now = sender.now();
            let since = leaderless_since.unwrap_or(now);
            leaderless_since = (!has_leader(port, leadership).await).then_some(since);
            let problem = leaderless_since
                .filter(|since: &Now| now.elapsed >= since.elapsed + tick * NO_LEADER_TICKS)
                .map(|since| no_leader(port, node, since.at));
            let view = View {
                problems: problem.as_slice(),
                is_complete: true,
                now,
            };
            if let Some(notices) = own.step(view) {
                sender.send(&mut own, &notices).await;
            }
        }
        sleep(tick).await;
    }
}

/// Returns a second, or less in a cluster that detects failures faster than by default.
fn tick(state: &State) -> Duration {
    let period = state.cluster().map(|cluster| cluster.heartbeat_period);
    let period = period.unwrap_or(Cluster::HEARTBEAT_PERIOD);
    (period / 5).clamp(Duration::from_millis(100), Duration::from_secs(1))
}

/// The progress of an alert. Its parts are committed together, so no deployment is announced twice.
struct Outbox {
    notifier: Notifier,
    announced: Option<BTreeMap<String, Timestamp>>,
}

struct Sender<'a> {
    port: &'a Port,
    node: NodeId,
    alert: &'a Alert,
    started: Instant,
}

impl Sender<'_> {
    fn now(&self) -> Now {
        Now {
            elapsed: self.started.elapsed(),
            at: clock::now(),
        }
    }

    async fn lead(&self, outbox: &mut Outbox, term: Leadership) {
        let test = self.port.hub.alert_tests.lock().remove(&self.alert.id);
        if let Some(error) = test {
            outbox.notifier.tested(error, self.now());
        }
        if let Some(announced) = &mut outbox.announced {
            let news = announce::news(
                &self.port.store.state(),
                self.alert,
                announced,
                clock::now(),
            );
            outbox.notifier.announce(news);
        }

        let current = self.port.hub.problems.borrow().clone();
        let list = current.iter().flat_map(|problems| &problems.list);
        // A reboot needs attention only if a service stays down, which is another problem.
        let list =
            list.filter(|problem| problem.kind != crate::problems::ProblemKind::NodeStarting);
        let problems: Vec<Notice> = list.map(notice).collect();
        let due = outbox.notifier.step(View {
            problems: &problems,
            is_complete: current.is_some_and(|problems| problems.is_complete),
            now: self.now(),
        });
        self.commit(outbox, term).await;
        if let Some(notices) = due {
            self.send(&mut outbox.notifier, &notices).await;
            self.commit(outbox, term).await;
        }
    }

    async fn send(&self, notifier: &mut Notifier, notices: &[Notice]) {
        let cluster = cluster_id(&self.port.store.state());
        match Box::pin(deliver(&cluster, self.alert, notices)).await {
            Ok(()) => notifier.delivered(self.now()),
            Err(error) => {
                let delay = error.retry_after();
                let (alert, error) = (&self.alert.name, error.to_string());
                tracing::warn!(alert, error, "failed to deliver an alert");
                notifier.failed(error, self.now());
                notifier.postpone(delay, self.now());
            }
        }
    }

    /// Returns whether this manager's disk hangs. A commit would then only delay the delivery.
    fn is_stalled(&self) -> bool {
        let (state, usage) = (self.port.store.state(), self.port.hub.usage.borrow());
        let worst = state
            .node(&self.node)
            .and_then(|node| usage.faults(node).first());
        worst.is_some_and(|fault| fault.kind == FaultKind::Stalled)
    }

    /// Stores `outbox` if it has changed. A failure does not stop deliveries, because a full disk must still be reported; the
    /// next tick tries again.
    async fn commit(&self, outbox: &Outbox, term: Leadership) {
        if self.is_stalled() {
            return;
        }

        let store = &self.port.store;
        let stored = store.state().get(self.alert.id).cloned();
        let is_leader = *store.leadership().borrow() == term;
        let (body, announced) = (outbox.notifier.state(), &outbox.announced);
        let is_due = |stored: &Arc<Alert>| {
            // After a rename, the outbox would give the alert its old stack back.
            stored.body.stack == body.stack
                && (stored.body != *body || stored.extensions.announced != *announced)
        };
        let Some(stored) = stored.filter(|stored| is_leader && is_due(stored)) else {
            return;
        };
        let mut alert = Alert::clone(&stored);
        (alert.body, alert.extensions.announced) = (body.clone(), announced.clone());
        let change = Change::update_named(stored.meta.version, alert.into());
        if let Err(error) = store.propose(propose::command(vec![change])).await {
            let alert = &stored.name;
            tracing::debug!(alert, %error, "failed to store the progress of an alert");
        }
    }
}

fn notice(problem: &Problem) -> Notice {
    Notice {
        kind: problem.kind.as_str().to_owned(),
        object: one_line(&problem.object),
        stack: one_line(&problem.stack),
        severity: problem.kind.severity().to_owned(),
        message: match problem.output.as_str() {
            "" => one_line(&problem.message),
            output => format!("{}: {output}", one_line(&problem.message)),
        },
        command: one_line(&problem.command),
        since: problem.since,
        ..Notice::default()
    }
}

fn no_leader(port: &Port, node: NodeId, since: Timestamp) -> Notice {
    let state = port.store.state();
    let hostname = state.node(&node).map(|node| &node.description.hostname);
    let cause = port.quorum.borrow().as_ref().map(ToString::to_string);
    let cause = cause.as_deref().unwrap_or("No election has succeeded");
    Notice {
        kind: "no_leader".to_owned(),
        object: hostname.map_or_else(|| node.to_string(), |name| one_line(name)),
        severity: CRITICAL.to_owned(),
        message: one_line(&format!("this manager cannot reach a leader. {cause}")),
        command: "shoal status".to_owned(),
        since,
        ..Notice::default()
    }
}

fn one_line(text: &str) -> String {
    let visible = |c: char| if c.is_control() { ' ' } else { c };
    text.chars().take(MAX_TEXT).map(visible).collect()
}
