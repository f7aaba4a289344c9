//! Sends a log search to the nodes, and merges their answers.
//!
//! Any node may keep logs of a stack, so every node that does not answer completely is reported.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures_util::{
    StreamExt,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use shoal_transport::{session, stream::Stream};
use shoal_types::{
    NodeId, TaskId, Timestamp,
    object::{Node, NodeState},
    text::error_chain,
    wire::{FoundLine, LogSearch, Open, SearchFrame},
};
use tokio::{
    sync::mpsc,
    time::{interval, sleep, timeout},
};

use super::handle::Control;

/// A node sends at least two frames a second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(15);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The longest expected time between a line's timestamp and its arrival in the file.
const WRITE_DELAY: Duration = Duration::from_secs(5);
const QUEUED_EVENTS: usize = 32;

#[derive(Debug)]
pub enum LogEvent {
    Line(Arc<Node>, FoundLine),
    /// A message about a node whose lines are missing.
    Missing(String),
    /// All stored lines have been sent.
    CaughtUp,
}

#[derive(Debug)]
pub struct FoundLogs {
    /// The services that have logs, if every node has listed them.
    pub services: Option<BTreeSet<String>>,
    /// When following, the events end with this manager's leadership.
    pub events: mpsc::Receiver<LogEvent>,
}

type Events = mpsc::Sender<LogEvent>;
/// The sender stays open, because the node stops when it closes.
type Link = (
    session::Sender<SearchFrame, Stream>,
    session::Receiver<SearchFrame, Stream>,
);

impl Control {
    /// Starts a search, which runs until its events are dropped. Works only on the leader.
    pub fn search_logs(&self, query: LogSearch) -> BoxFuture<'_, FoundLogs> {
        Box::pin(async move {
            let mut sources: Vec<Source> = self
                .log_nodes(&query)
                .into_iter()
                .map(Source::new)
                .collect();
            let lists = join_all(sources.iter_mut().map(|source| source.open(self, &query))).await;
            let lists: Option<Vec<_>> = lists.into_iter().collect();

            let (sender, events) = mpsc::channel(QUEUED_EVENTS);
            let control = self.clone();
            tokio::spawn(async move {
                let work = async {
                    merge(&mut sources, query.tail, &sender).await;
                    if query.follow {
                        control.follow_logs(sources, &query, &sender).await;
                    }
                };
                tokio::select! {
                    () = work => {}
                    () = sender.closed() => {}
                }
            });

            FoundLogs {
                services: lists.map(|lists| lists.into_iter().flatten().collect()),
                events,
            }
        })
    }

    fn log_nodes(&self, query: &LogSearch) -> Vec<Arc<Node>> {
        let state = self.store.state();
        let only = query.task.and_then(|task| state.task(&task)?.node);
        let nodes = state
            .nodes()
            .filter(|node| only.is_none_or(|id| id == node.id));
        nodes.cloned().collect()
    }

    /// Returns when `stack` was last removed with its data, if the node may still have its logs.
    fn missed_removal(&self, node: NodeId, stack: &str) -> Option<Timestamp> {
        let state = self.store.state();
        if let Some(removal) = state
            .project(stack)
            .and_then(|own| own.body.removal.as_ref())
        {
            return Some(removal.started_at);
        }
        state
            .node(&node)?
            .extensions
            .missed_removals
            .get(stack)
            .copied()
    }

    /// Sends new lines as they arrive, also from nodes that join later.
    async fn follow_logs(&self, mut added: Vec<Source>, query: &LogSearch, events: &Events) {
        let mut known: BTreeSet<NodeId> = added.iter().map(|source| source.node.id).collect();
        let mut followers = FuturesUnordered::new();
        let mut ticks = interval(RETRY_INTERVAL);
        let is_leader = || self.store.leadership().borrow().is_leader();

        while is_leader() {
            followers.extend(
                added
                    .drain(..)
                    .map(|source| source.follow(self, query, events)),
            );
            tokio::select! {
                Some(()) = followers.next() => {}
                _ = ticks.tick() => {}
            }

            for node in self.log_nodes(query) {
                if node.status.state == NodeState::Ready && known.insert(node.id) {
                    let mut source = Source::new(node);
                    source.resume_at = Some(Timestamp::EPOCH);
                    added.push(source);
                }
            }
        }
    }
}

/// Sends the stored lines by time. A failed send needs no handling, because it cancels this future.
async fn merge(sources: &mut [Source], tail: Option<usize>, events: &Events) {
    join_all(sources.iter_mut().map(Source::fill)).await;

    // Each node sends its own tail, and the cluster's is the end of their merge.
    let total: usize = sources.iter().map(|source| source.count).sum();
    let mut surplus = tail.map_or(0, |tail| total.saturating_sub(tail));

    let mut queue = BTreeSet::new();
    for (index, source) in sources.iter().enumerate() {
        queue.extend(source.lines.front().map(|line| (line.at, index)));
    }
    while let Some((_, index)) = queue.pop_first() {
        let source = &mut sources[index];
        if let Some(line) = source.lines.pop_front() {
            source.newest.insert(line.task, line.at);
            if surplus == 0 {
                let _ = events.send(LogEvent::Line(source.node.clone(), line)).await;
            }
            surplus = surplus.saturating_sub(1);
        }
        source.fill().await;
        queue.extend(source.lines.front().map(|line| (line.at, index)));
    }

    for source in sources {
        source.report(events).await;
    }
    let _ = events.send(LogEvent::CaughtUp).await;
}

/// One node's part of a search.
struct Source {
    node: Arc<Node>,
    link: Option<Link>,
    /// Why there is no link.
    failure: Option<String>,
    is_reported: bool,
    lines: VecDeque<FoundLine>,
    /// The number of lines in the node's tail.
    count: usize,
    /// Where to continue after an outage. It is set once the node has sent its stored lines.
    resume_at: Option<Timestamp>,
    /// The time of each task's last line, so that no line is repeated after an outage.
    newest: BTreeMap<TaskId, Timestamp>,
}

impl Source {
    fn new(node: Arc<Node>) -> Self {
        Self {
            node,
            link: None,
            failure: None,
            is_reported: false,
            lines: VecDeque::new(),
            count: 0,
            resume_at: None,
            newest: BTreeMap::new(),
        }
    }

    /// Starts the search on the node, and returns the services that have logs there.
    async fn open(&mut self, control: &Control, query: &LogSearch) -> Option<Vec<String>> {
        if self.node.status.state == NodeState::Down {
            return self.fail("it is down; start it, or remove it with shoal node rm");
        }

        let search = Box::new(LogSearch {
            removed_at: query
                .stack
                .as_deref()
                .and_then(|stack| control.missed_removal(self.node.id, stack)),
            ..query.clone()
        });
        let open = match query.context {
            0 => Open::SearchLogs(search),
            lines => Open::SearchLogsAround(search, lines),
        };
        let id = self.node.id;
        // After an election or a restart, the node needs a moment to open its session.
        let connect = async {
            loop {
                if let Some(stream) = control.hub.open_stream(id, open.clone()).await {
                    return stream;
                }
                sleep(RETRY_INTERVAL / 10).await;
            }
        };
        let Ok(stream) = timeout(CONNECT_TIMEOUT, connect).await else {
            return self.fail("it does not answer");
        };
        (self.link, self.failure) = (Some(session::open(stream)), None);
        self.receive().await
    }

    fn fail(&mut self, reason: &str) -> Option<Vec<String>> {
        (self.link, self.failure) = (None, Some(reason.to_owned()));
        None
    }

    /// Handles one frame, and returns the list of services if it is one.
    async fn receive(&mut self) -> Option<Vec<String>> {
        let (_, receiver) = self.link.as_mut()?;
        let frame = match timeout(SILENCE_TIMEOUT, receiver.receive()).await {
            Ok(Ok(Some(frame))) => frame,
            Ok(Err(error)) => return self.fail(&error_chain(&error)),
            Ok(Ok(None)) | Err(_) => return self.fail("it has stopped answering"),
        };

        match frame {
            SearchFrame::Services(names) => return Some(names),
            SearchFrame::Failed(reason) => return self.fail(&reason),
            SearchFrame::Count(count) => self.count = count.min(LogSearch::MAX_TAIL),
            SearchFrame::Lines(lines) => self.lines.extend(lines),
            SearchFrame::CaughtUp(at) => {
                let earlier = self.resume_at.unwrap_or(at);
                self.resume_at = Some(earlier.max(at.before(WRITE_DELAY)));
                self.is_reported = false;
            }
        }
        None
    }

    /// Waits for the next stored line, if there is one.
    async fn fill(&mut self) {
        while self.lines.is_empty() && self.resume_at.is_none() && self.link.is_some() {
            self.receive().await;
        }
    }

    /// Reports each outage once.
    async fn report(&mut self, events: &Events) {
        if let Some(reason) = self.failure.take()
            && !std::mem::replace(&mut self.is_reported, true)
        {
            let name = &self.node.description.hostname;
            let message = format!("the logs of node {name} are missing: {reason}");
            let _ = events.send(LogEvent::Missing(message)).await;
        }
    }

    /// Sends the node's new lines until the node is removed.
    async fn follow(mut self, control: &Control, query: &LogSearch, events: &Events) {
        loop {
            while self.link.is_some() {
                self.receive().await;
                while let Some(line) = self.lines.pop_front() {
                    if self.newest.get(&line.task) < Some(&line.at) {
                        self.newest.insert(line.task, line.at);
                        let _ = events.send(LogEvent::Line(self.node.clone(), line)).await;
                    }
                }
                let resume_at = self.resume_at;
                self.newest.retain(|_, at| Some(*at) >= resume_at);
            }
            self.report(events).await;

            sleep(RETRY_INTERVAL).await;
            let Some(node) = control.store.state().node(&self.node.id).cloned() else {
                return;
            };
            self.node = node;
            let rest = LogSearch {
                since: query.since.max(self.resume_at),
                tail: query.tail.filter(|_| self.resume_at.is_none()),
                ..query.clone()
            };
            self.open(control, &rest).await;
        }
    }
}
