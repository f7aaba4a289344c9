//! Pipelines log entries to one other member: it sends more entries before earlier ones are acknowledged.
//!
//! ```text
//! openraft's requests ─► held? ─► line.say ─► the other member's disk
//!         answers     ◄───────── line.hear ◄─┘ in the same order
//! ```
//!
//! Requests are sent in order, and responses are matched to them in the same order. No new request is taken while [`AHEAD`]
//! are unanswered, so the proposals that arrive meanwhile share one message. After any failure, nothing more is sent on the
//! connection.

use std::{collections::VecDeque, time::Duration};

use futures_util::{Stream, StreamExt, stream};
use openraft::{
    base::BoxStream,
    errors::{NetworkError, RPCError},
    raft::{AppendEntriesRequest, AppendResult},
};
use tokio::time::{Instant, sleep_until};

use super::{
    client::{CallError, Client},
    message::{Request, Response},
    transport::{Line, PeerError},
};
use crate::raft::{LogId, TypeConfig};

/// The maximum number of unanswered requests: one in transit, and one that the peer is flushing.
const AHEAD: usize = 2;

/// How long a message with only a commit index waits to be replaced by one with entries. Under load this halves the
/// number of messages, and nothing waits for a follower to apply a commit.
const HOLD: Duration = Duration::from_millis(5);

type Append = AppendEntriesRequest<TypeConfig>;
type Answer = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Sends `requests` on `line`, and yields the responses until the first failure.
pub(super) fn run<S>(client: &mut Client, line: Box<dyn Line>, requests: S) -> BoxStream<'_, Answer>
where
    S: Stream<Item = Append> + Send + Unpin + 'static,
{
    let pipeline = Pipeline {
        client,
        line,
        requests,
        ended: false,
        unanswered: VecDeque::new(),
        held: None,
    };
    Box::pin(stream::unfold(Some(pipeline), |pipeline| async move {
        let mut pipeline = pipeline?;
        let Some(answer) = pipeline.next().await else {
            pipeline.client.keep(pipeline.line);
            return None;
        };
        let goes_on = matches!(answer, Ok(Ok(_)));
        Some((answer, goes_on.then_some(pipeline)))
    }))
}

struct Pipeline<'s, S> {
    client: &'s mut Client,
    line: Box<dyn Line>,
    requests: S,
    /// Whether the request stream has ended.
    ended: bool,
    unanswered: VecDeque<Sent>,
    /// A delayed request without entries, and its deadline.
    held: Option<(Append, Instant)>,
}

/// A request that has no answer yet.
struct Sent {
    previous: Option<LogId>,
    last: Option<LogId>,
    due: Instant,
}

impl<S: Stream<Item = Append> + Send + Unpin> Pipeline<'_, S> {
    /// Returns the next response, or `None` once the stream has ended and every request is answered.
    async fn next(&mut self) -> Option<Answer> {
        loop {
            let more = !self.ended && self.unanswered.len() < AHEAD;
            let waits = !self.unanswered.is_empty();
            if !more && !waits && self.held.is_none() {
                return None;
            }
            let due = self.unanswered.front().map(|sent| sent.due);
            let held = self.held.as_ref().map(|(_, until)| *until);
            let alarm = due.into_iter().chain(held).min();
            // All branches are cancel safe: partial responses stay in the connection, and pending requests in the
            // stream.
            let said = tokio::select! {
                biased;
                answer = self.line.hear(), if waits => {
                    return Some(match answer {
                        Ok(bytes) => self.answered(&bytes),
                        Err(error) => Err(lost(&error.into())),
                    });
                }
                request = self.requests.next(), if more => self.take(request).await,
                () = sleep_until(alarm.unwrap_or_else(Instant::now)), if alarm.is_some() => {
                    if due.is_some_and(|due| due <= Instant::now()) {
                        let id = self.client.peer.id;
                        Err(PeerError::Timeout { id }.into())
                    } else {
                        self.say_held().await
                    }
                }
            };
            if let Err(error) = said {
                return Some(Err(lost(&error)));
            }
        }
    }

    async fn take(&mut self, request: Option<Append>) -> Result<(), CallError> {
        let Some(request) = request else {
            self.ended = true;
            return self.say_held().await;
        };
        let takes_over = |(held, _): &(Append, Instant)| held.prev_log_id == request.prev_log_id;
        if self.held.as_ref().is_some_and(takes_over) {
            // The newer request replaces the delayed one.
            self.held = None;
        }
        self.say_held().await?;
        if request.entries.is_empty() {
            self.held = Some((request, Instant::now() + HOLD));
            return Ok(());
        }
        self.say(request).await
    }

    async fn say_held(&mut self) -> Result<(), CallError> {
        match self.held.take() {
            Some((request, _)) => self.say(request).await,
            None => Ok(()),
        }
    }

    async fn say(&mut self, request: Append) -> Result<(), CallError> {
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let message = self.client.envelope(Request::Append(request.into()))?;
        let due = Instant::now() + self.client.network.timeout();
        self.unanswered.push_back(Sent {
            previous,
            last,
            due,
        });
        Ok(self.line.say(message).await?)
    }

    fn answered(&mut self, bytes: &[u8]) -> Answer {
        let sent = self.unanswered.pop_front();
        let sent = sent.expect("a line gives one answer to each request");
        match self.client.response(bytes).map_err(|error| lost(&error))? {
            Response::Append(answer) => {
                let result = answer.into_result(sent.previous, sent.last);
                let result = result.ok_or_else(|| self.client.mismatch())?;
                if result.as_ref().is_ok_and(|matching| *matching != sent.last) {
                    // The follower accepted only part of the request, so openraft must resend the rest.
                    self.ended = true;
                }
                Ok(result)
            }
            _ => Err(self.client.mismatch()),
        }
    }
}

/// Converts an error so that openraft retries immediately on a new connection, unless the peer rejected the request. An
/// unreachable peer is detected when that connection is opened.
fn lost(error: &CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::Peer(PeerError::Refused { .. }) => {
            RPCError::Unreachable(openraft::errors::Unreachable::new(error))
        }
        _ => RPCError::Network(NetworkError::new(error)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::{FutureExt, future::BoxFuture};
    use openraft::{
        impls::BasicNode,
        network::{RPCOption, v2::RaftNetworkV2},
    };
    use shoal_transport::codec;
    use tempfile::TempDir;
    use tokio::sync::mpsc;

    use super::*;
    use crate::{
        peers::{
            Envelope, Lane, Network, NoPeers,
            message::{self, AppendAnswer},
            rpc::RECONNECT_DELAY,
        },
        raft::{Entry, Vote},
        stored::{Ballot, Body, Item, Point},
        tests::world,
        wal::{Kernel, Wal, WalConfig},
    };

    /// A peer that records messages, and lets the test send the responses.
    struct ByHand {
        said: mpsc::UnboundedSender<Vec<u8>>,
        answers: mpsc::UnboundedReceiver<AppendAnswer>,
    }

    impl Line for ByHand {
        fn say(&mut self, request: Vec<u8>) -> BoxFuture<'_, Result<(), PeerError>> {
            self.said.send(request).expect("the test listens");
            Box::pin(std::future::ready(Ok(())))
        }

        fn hear(&mut self) -> BoxFuture<'_, Result<Vec<u8>, PeerError>> {
            Box::pin(async {
                let answer = self.answers.recv().await.expect("the test answers");
                Ok(codec::encode(&Response::Append(answer)).expect("encodes"))
            })
        }
    }

    struct Ends {
        client: Client,
        line: Option<Box<dyn Line>>,
        requests: mpsc::UnboundedSender<Append>,
        taken: Option<mpsc::UnboundedReceiver<Append>>,
        said: mpsc::UnboundedReceiver<Vec<u8>>,
        answers: mpsc::UnboundedSender<AppendAnswer>,
        _dir: TempDir,
    }

    fn ends() -> Ends {
        let dir = tempfile::tempdir().expect("a directory");
        let wal = Wal::open(WalConfig {
            dir: dir.path().to_owned(),
            member: 1,
            key: world::key(),
            segment_bytes: 64 << 10,
            has_state: false,
            cache_bytes: 64 << 10,
            device: Arc::new(Kernel),
        });
        let wal = wal.expect("open the store");
        let network = Network::new(1, wal, Arc::new(NoPeers), &world::tuning());
        let (say, said) = mpsc::unbounded_channel();
        let (answer, answers) = mpsc::unbounded_channel();
        let (requests, taken) = mpsc::unbounded_channel();
        Ends {
            client: network.client(2, &BasicNode::default(), Lane::Log),
            line: Some(Box::new(ByHand { said: say, answers })),
            requests,
            taken: Some(taken),
            said,
            answers: answer,
            _dir: dir,
        }
    }

    fn point(index: u64) -> Point {
        Point {
            term: 1,
            leader: 1,
            index,
        }
    }

    /// Entries from `previous + 1` to `last`.
    fn request(previous: u64, last: u64, committed: u64) -> Append {
        let entry = |index| Item {
            at: point(index),
            body: Body::Blank,
        };
        Append {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(point(previous).into()),
            entries: (previous + 1..=last)
                .map(|i| Entry::from(entry(i)))
                .collect(),
            leader_commit: Some(point(committed).into()),
        }
    }

    impl Ends {
        /// Returns the result stream, a function that collects the sent messages, and the sender of
        /// responses.
        fn split(
            &mut self,
        ) -> (
            BoxStream<'_, Answer>,
            impl FnMut() -> Vec<message::Append>,
            mpsc::UnboundedSender<AppendAnswer>,
        ) {
            let mut taken = self.taken.take().expect("split once");
            let requests = stream::poll_fn(move |context| taken.poll_recv(context));
            let line = self.line.take().expect("split once");
            let said = &mut self.said;
            let heard = || {
                let messages = std::iter::from_fn(|| said.try_recv().ok());
                let decoded = messages.map(|bytes| {
                    let envelope: Envelope = codec::decode(&bytes).expect("decodes");
                    match envelope.request {
                        Request::Append(append) => append,
                        other => panic!("{other:?}"),
                    }
                });
                decoded.collect()
            };
            let answers = run(&mut self.client, line, requests);
            (answers, heard, self.answers.clone())
        }
    }

    fn matching(answer: Option<Answer>) -> u64 {
        let matching = answer.expect("an answer").expect("it arrived");
        matching.expect("a success").expect("a log position").index
    }

    /// Without a delay, a member that refuses connections would be retried thousands of times a
    /// second.
    #[tokio::test(start_paused = true)]
    async fn retries_to_an_unreachable_member_are_delayed() {
        let mut ends = ends();
        let option = RPCOption::new(Duration::from_secs(1));
        let began = Instant::now();
        let answers = ends.client.stream_append(stream::pending(), option).await;
        let error = answers.err().expect("no member is reachable");
        assert!(matches!(error, RPCError::Unreachable(_)), "{error}");
        assert!(began.elapsed() >= RECONNECT_DELAY);
    }

    #[tokio::test]
    async fn the_leader_sends_a_limited_number_of_requests_at_once() {
        let mut ends = ends();
        let requests = ends.requests.clone();
        let (mut output, mut said, answers) = ends.split();
        for index in 1..=3 {
            requests.send(request(index - 1, index, 0)).expect("taken");
        }
        assert!(
            output.next().now_or_never().is_none(),
            "nothing is answered"
        );
        let ahead = [request(0, 1, 0), request(1, 2, 0)];
        assert_eq!(said(), ahead.map(message::Append::from));
        answers.send(AppendAnswer::Success).expect("heard");
        assert_eq!(matching(output.next().await), 1);
        assert!(
            output.next().now_or_never().is_none(),
            "nothing is answered"
        );
        assert_eq!(said().len(), 1, "there is room for the third");
        answers.send(AppendAnswer::Success).expect("heard");
        answers.send(AppendAnswer::Success).expect("heard");
        assert_eq!(matching(output.next().await), 2);
        assert_eq!(matching(output.next().await), 3);
    }

    #[tokio::test]
    async fn the_leader_sends_its_commit_index_together_with_queued_entries() {
        let mut ends = ends();
        let requests = ends.requests.clone();
        let (mut output, mut said, answers) = ends.split();
        requests.send(request(1, 1, 1)).expect("taken");
        requests.send(request(1, 2, 1)).expect("taken");
        assert!(
            output.next().now_or_never().is_none(),
            "nothing is answered"
        );
        let both = message::Append::from(request(1, 2, 1));
        assert_eq!(said(), [both], "expected one combined message");
        answers.send(AppendAnswer::Success).expect("heard");
        assert_eq!(matching(output.next().await), 2);
        requests.send(request(2, 2, 2)).expect("taken");
        answers.send(AppendAnswer::Success).expect("heard");
        assert_eq!(matching(output.next().await), 2);
        assert_eq!(said(), [message::Append::from(request(2, 2, 2))]);
    }

    #[tokio::test]
    async fn the_leader_closes_the_connection_when_a_follower_rejects_its_entries() {
        for refusal in [
            AppendAnswer::Conflict,
            AppendAnswer::HigherVote(Ballot {
                term: 9,
                candidate: 3,
                committed: false,
            }),
        ] {
            let mut ends = ends();
            let requests = ends.requests.clone();
            let (mut output, mut said, answers) = ends.split();
            for index in 5..=7 {
                requests.send(request(index - 1, index, 0)).expect("taken");
            }
            answers.send(refusal).expect("heard");
            let refused = output.next().await.expect("an answer").expect("it arrived");
            refused.expect_err("it was refused");
            assert!(output.next().await.is_none());
            assert!(said().len() <= AHEAD);
            drop((output, said));
            assert!(ends.client.line.get_mut().is_none());
        }
    }

    #[tokio::test]
    async fn a_connection_is_reused_once_all_requests_are_answered() {
        let mut ends = ends();
        let requests = std::mem::replace(&mut ends.requests, mpsc::unbounded_channel().0);
        let (mut output, said, answers) = ends.split();
        requests.send(request(0, 1, 0)).expect("taken");
        drop(requests);
        answers.send(AppendAnswer::Success).expect("heard");
        assert_eq!(matching(output.next().await), 1);
        assert!(output.next().await.is_none());
        drop((output, said));
        assert!(ends.client.line.get_mut().is_some());
    }
}
