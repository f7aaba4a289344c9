//! The Raft group's messages over the cluster port.
//!
//! A message is prefixed with its length in four big-endian bytes. A response starts with 0, or with 1 if an error
//! message follows. Messages on one connection are answered in order, and a [`Line`] pipelines them. A single request
//! borrows a connection from a pool. If it times out, the connection is closed.

use std::{io, time::Duration};

use bytes::{Buf, BufMut, BytesMut};
use futures_util::{
    future::{BoxFuture, FutureExt},
    stream::{FuturesOrdered, StreamExt},
};
use shoal_raft_store::{AnswerError, Lane, Line, Peer, PeerError, Peers, SnapshotBody, Store};
use shoal_transport::{
    cluster::{ClusterTls, ConnectError},
    stream::Stream,
};
use shoal_types::{
    RaftId,
    wire::{Purpose, RaftLane},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use super::{address::MemberAddress, exit_probe::has_exited, pool::Pool, port::CallError};

/// The size limit of a message; larger than any command with its metadata.
const MAX_MESSAGE_BYTES: u32 = 256 << 20;
const CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of concurrent requests per connection. Further requests wait.
const MAX_IN_FLIGHT: usize = 16;
/// The number of bytes to read from a connection at a time.
const READ_BYTES: usize = 16 << 10;

type Key = (RaftId, Lane, String);

/// Connects to other members over TLS.
pub(crate) struct TlsPeers {
    tls: ClusterTls,
    pool: Pool<Key, Stream>,
}

impl TlsPeers {
    pub(crate) fn new(tls: ClusterTls) -> Self {
        Self {
            tls,
            pool: Pool::default(),
        }
    }

    async fn connect_within(&self, to: &Peer, limit: Duration) -> Result<Stream, PeerError> {
        let connected = timeout(limit, connect(self.tls.clone(), to.clone())).await;
        connected.unwrap_or(Err(PeerError::Timeout { id: to.id }))
    }

    async fn converse(&self, to: &Peer, request: &[u8]) -> Result<Vec<u8>, PeerError> {
        let key = (to.id, to.lane, to.addr.clone());
        // A pooled connection may be stale, so retry on a new one if it fails.
        if let Some(mut stream) = self.pool.take(&key) {
            match exchange(&mut stream, request).await {
                Ok(answer) => return self.finish(to, key, stream, answer),
                Err(_stale) => self.pool.forget(&key),
            }
        }
        let connect = connect(self.tls.clone(), to.clone());
        let connected = self.pool.open(key.clone(), connect).await;
        let mut stream = connected.unwrap_or(Err(PeerError::Timeout { id: to.id }))?;
        let answer = exchange(&mut stream, request).await;
        self.finish(
            to,
            key,
            stream,
            answer.map_err(|error| unreachable(to, error))?,
        )
    }

    fn finish(
        &self,
        to: &Peer,
        key: Key,
        stream: Stream,
        answer: Answer,
    ) -> Result<Vec<u8>, PeerError> {
        let bytes = answer.into_result(to)?;
        self.pool.give_back(key, stream);
        Ok(bytes)
    }
}

impl Peers for TlsPeers {
    fn call<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        async move {
            let answer = timeout(limit, self.converse(to, &request)).await;
            answer.unwrap_or(Err(PeerError::Timeout { id: to.id }))
        }
        .boxed()
    }

    fn open<'a>(
        &'a self,
        to: &'a Peer,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Box<dyn Line>, PeerError>> {
        async move {
            let stream = self.connect_within(to, limit).await?;
            let line = TlsLine {
                to: to.clone(),
                stream,
                read: BytesMut::new(),
            };
            Ok(Box::new(line) as Box<dyn Line>)
        }
        .boxed()
    }

    fn is_gone<'a>(&'a self, peer: &'a Peer) -> BoxFuture<'a, bool> {
        async move {
            match MemberAddress::parse(&peer.addr) {
                Some(address) => has_exited(&address.addr).await,
                None => false,
            }
        }
        .boxed()
    }

    fn send_snapshot<'a>(
        &'a self,
        to: &'a Peer,
        request: Vec<u8>,
        body: SnapshotBody,
        idle: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
        async move {
            let mut stream = self.connect_within(to, idle).await?;
            match send_body(&mut stream, &request, body, idle).await {
                Ok(answer) => answer.into_result(to),
                Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                    Err(PeerError::Timeout { id: to.id })
                }
                Err(error) => Err(unreachable(to, error)),
            }
        }
        .boxed()
    }
}

async fn connect(tls: ClusterTls, to: Peer) -> Result<Stream, PeerError> {
    let address = MemberAddress::parse(&to.addr)
        .ok_or_else(|| unreachable(&to, io::Error::other("the manager's address is unknown")))?;
    let purpose = Purpose::Raft {
        to: to.id,
        lane: lane(to.lane),
    };
    let connected = tls
        .connect(&address.addr, Some(address.node), purpose)
        .await;
    connected.map_err(|error: ConnectError| unreachable(&to, io::Error::other(error)))
}

enum Answer {
    Done(Vec<u8>),
    Refused(String),
}

impl Answer {
    fn into_result(self, from: &Peer) -> Result<Vec<u8>, PeerError> {
        let id = from.id;
        match self {
            Self::Done(bytes) => Ok(bytes),
            Self::Refused(reason) => Err(PeerError::Refused { id, reason }),
        }
    }
}

fn unreachable(peer: &Peer, source: io::Error) -> PeerError {
    let (id, addr) = (peer.id, peer.addr.clone());
    PeerError::Unreachable { id, addr, source }
}

/// A dedicated connection, outside the pool.
struct TlsLine {
    to: Peer,
    stream: Stream,
    /// Bytes that were read but not consumed yet.
    read: BytesMut,
}

impl Line for TlsLine {
    fn say(&mut self, request: Vec<u8>) -> BoxFuture<'_, Result<(), PeerError>> {
        async move {
            let said = send(&mut self.stream, &request).await;
            said.map_err(|error| unreachable(&self.to, error))
        }
        .boxed()
    }

    fn hear(&mut self) -> BoxFuture<'_, Result<Vec<u8>, PeerError>> {
        async move {
            let answer = next_answer(&mut self.stream, &mut self.read).await;
            answer
                .map_err(|error| unreachable(&self.to, error))?
                .into_result(&self.to)
        }
        .boxed()
    }
}

async fn exchange(stream: &mut Stream, request: &[u8]) -> io::Result<Answer> {
    send(stream, request).await?;
    // Only one response arrives, so no bytes remain in the buffer.
    next_answer(stream, &mut BytesMut::new()).await
}

async fn send(stream: &mut Stream, message: &[u8]) -> io::Result<()> {
    let mut framed = BytesMut::with_capacity(message.len() + 4);
    put_message(&mut framed, message)?;
    write_whole(stream, &mut framed).await
}

/// Writes the buffer in one call, so that it takes a single TLS record if it fits.
async fn write_whole(stream: &mut Stream, framed: &mut BytesMut) -> io::Result<()> {
    stream.write_all_buf(framed).await?;
    stream.flush().await
}

async fn send_body(
    stream: &mut Stream,
    request: &[u8],
    mut body: SnapshotBody,
    idle: Duration,
) -> io::Result<Answer> {
    async fn within<T>(idle: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let late = |_elapsed| io::Error::from(io::ErrorKind::TimedOut);
        timeout(idle, step).await.map_err(late)?
    }
    let mut head = BytesMut::new();
    put_message(&mut head, request)?;
    head.put_u64(body.len());
    within(idle, stream.write_all_buf(&mut head)).await?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = body.read(&mut chunk).await?;
        if read == 0 {
            break;
        }
        within(idle, stream.write_all(&chunk[..read])).await?;
    }
    within(idle, stream.flush()).await?;
    // The peer must write the snapshot to disk and install it.
    within(idle * 3, next_answer(stream, &mut BytesMut::new())).await
}

fn put_message(framed: &mut BytesMut, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(|_| too_long(message.len() as u64))?;
    framed.put_u32(length);
    framed.put_slice(message);
    Ok(())
}

fn put_answer(framed: &mut BytesMut, answer: &Result<Vec<u8>, AnswerError>) -> io::Result<()> {
    match answer {
        Ok(bytes) => {
            framed.put_u8(0);
            put_message(framed, bytes)
        }
        Err(error) => {
            framed.put_u8(1);
            put_message(framed, crate::error_chain(error).as_bytes())
        }
    }
}

/// Reads the next message, or returns `None` if the peer closed the connection between messages.
/// Cancel-safe: a partial message stays in `read`.
async fn next_message(stream: &mut Stream, read: &mut BytesMut) -> io::Result<Option<Vec<u8>>> {
    if !fill(stream, read, 4).await? {
        return Ok(None);
    }
    take_message(stream, read, 0).await.map(Some)
}

async fn next_answer(stream: &mut Stream, read: &mut BytesMut) -> io::Result<Answer> {
    if !fill(stream, read, 5).await? {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let refused = read[0] != 0;
    let message = take_message(stream, read, 1).await?;
    Ok(if refused {
        Answer::Refused(String::from_utf8_lossy(&message).into_owned())
    } else {
        Answer::Done(message)
    })
}

/// Reads the message whose length is already in `read` at `offset`, and consumes everything up to its end.
async fn take_message(
    stream: &mut Stream,
    read: &mut BytesMut,
    offset: usize,
) -> io::Result<Vec<u8>> {
    let length = (&read[offset..]).get_u32();
    if length > MAX_MESSAGE_BYTES {
        return Err(too_long(length.into()));
    }
    let start = offset + 4;
    let end = start + length as usize;
    // `read` is not empty, so the end of the stream is an error here.
    fill(stream, read, end).await?;
    let message = read[start..end].to_vec();
    read.advance(end);
    Ok(message)
}

/// Reads until `read` holds `length` bytes, growing it as data arrives. Returns false if the stream
/// ends before the first byte.
async fn fill(stream: &mut Stream, read: &mut BytesMut, length: usize) -> io::Result<bool> {
    while read.len() < length {
        read.reserve(READ_BYTES);
        if stream.read_buf(read).await? == 0 {
            return match read.len() {
                0 => Ok(false),
                _ => Err(io::ErrorKind::UnexpectedEof.into()),
            };
        }
    }
    Ok(true)
}

fn too_long(bytes: u64) -> io::Error {
    let text = format!("a message of {bytes} bytes exceeds the limit of {MAX_MESSAGE_BYTES}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

/// Answers another member's messages until it closes the connection.
pub(super) async fn answer(
    store: &Store,
    to: RaftId,
    lane: RaftLane,
    mut stream: Stream,
) -> Result<(), CallError> {
    if to != store.id() {
        return Err(CallError::OtherMember { to, me: store.id() });
    }
    if lane == RaftLane::Snapshot {
        return take_snapshot(store, stream).await;
    }
    let ended = converse(store, &mut stream).await;
    store.hung_up();
    ended
}

async fn converse(store: &Store, stream: &mut Stream) -> Result<(), CallError> {
    let mut read = BytesMut::new();
    let mut framed = BytesMut::new();
    let mut answers = FuturesOrdered::new();
    loop {
        // Cancel-safe: partial messages and pending responses are kept.
        tokio::select! {
            Some(answer) = answers.next() => {
                put_answer(&mut framed, &answer)?;
                while let Some(Some(answer)) = answers.next().now_or_never() {
                    put_answer(&mut framed, &answer)?;
                }
                write_whole(stream, &mut framed).await?;
            }
            message = next_message(stream, &mut read), if answers.len() < MAX_IN_FLIGHT => {
                let message = match message {
                    Ok(Some(message)) => message,
                    Ok(None) => return Ok(()),
                    // A killed process does not shut down TLS cleanly.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                    Err(error) => return Err(error.into()),
                };
                // The futures start in the order in which they are pushed.
                answers.push_back(async move { store.answer(&message).await });
            }
        }
    }
}

async fn take_snapshot(store: &Store, mut stream: Stream) -> Result<(), CallError> {
    // Read exactly the message, because the snapshot's body follows it.
    let length = stream.read_u32().await?;
    if length > MAX_MESSAGE_BYTES {
        return Err(too_long(length.into()).into());
    }
    let mut request = Vec::new();
    let read = (&mut stream).take(length.into());
    let read = { read }.read_to_end(&mut request).await?;
    if read as u64 != u64::from(length) {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    let length = stream.read_u64().await?;
    let body = (&mut stream).take(length);
    let answer = store.receive_snapshot(&request, Box::new(body)).await;
    let mut framed = BytesMut::new();
    put_answer(&mut framed, &answer)?;
    write_whole(&mut stream, &mut framed).await?;
    // End the connection, or an unread part of the body would be parsed as the next message.
    answer.map(drop).map_err(Into::into)
}

fn lane(lane: Lane) -> RaftLane {
    match lane {
        Lane::Log => RaftLane::Log,
        Lane::Heartbeat => RaftLane::Heartbeat,
        Lane::Snapshot => RaftLane::Snapshot,
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::HashMap, sync::Arc};

    use parking_lot::Mutex;
    use shoal_raft_store::{Change, Command, DataKey, RaftTuning, StoreConfig};
    use shoal_transport::session::local_stream;
    use shoal_types::{NodeId, Timestamp};

    use super::*;
    use crate::testing;

    /// Reaches the other stores of this process by pipes.
    #[derive(Clone, Default)]
    struct Pipes(Arc<Mutex<HashMap<RaftId, Store>>>);

    impl Pipes {
        fn connect(&self, to: &Peer) -> Result<TlsLine, PeerError> {
            let store = self.0.lock().get(&to.id).cloned();
            let store = store.ok_or(PeerError::Timeout { id: to.id })?;
            let (near, far) = local_stream();
            let mut far: Stream = Box::new(far);
            tokio::spawn(async move { converse(&store, &mut far).await });
            Ok(TlsLine {
                to: to.clone(),
                stream: Box::new(near),
                read: BytesMut::new(),
            })
        }
    }

    impl Peers for Pipes {
        fn call<'a>(
            &'a self,
            to: &'a Peer,
            request: Vec<u8>,
            _limit: Duration,
        ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
            async move {
                let mut line = self.connect(to)?;
                line.say(request).await?;
                line.hear().await
            }
            .boxed()
        }

        fn open<'a>(
            &'a self,
            to: &'a Peer,
            _limit: Duration,
        ) -> BoxFuture<'a, Result<Box<dyn Line>, PeerError>> {
            let line = self.connect(to);
            let line = line.map(|line| Box::new(line) as Box<dyn Line>);
            std::future::ready(line).boxed()
        }

        fn is_gone<'a>(&'a self, _peer: &'a Peer) -> BoxFuture<'a, bool> {
            std::future::ready(false).boxed()
        }

        fn send_snapshot<'a>(
            &'a self,
            to: &'a Peer,
            _request: Vec<u8>,
            _body: SnapshotBody,
            _idle: Duration,
        ) -> BoxFuture<'a, Result<Vec<u8>, PeerError>> {
            std::future::ready(Err(PeerError::Timeout { id: to.id })).boxed()
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn members_that_speak_through_streams_agree_on_what_many_propose_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let pipes = Pipes::default();
        let mut stores = Vec::new();
        for id in (1..=3).map(RaftId) {
            let config = StoreConfig {
                dir: dir.path().join(id.to_string()),
                raft: id,
                has_state: false,
                tuning: RaftTuning::default(),
                key: DataKey::generate(),
            };
            let peers = Arc::new(pipes.clone());
            let store = Store::open_with_peers(config, peers).await.unwrap();
            pipes.0.lock().insert(id, store.clone());
            stores.push(store);
        }
        stores[0].bootstrap().await.unwrap();
        for id in [2, 3].map(RaftId) {
            stores[0].add_member(id, id.to_string()).await.unwrap();
        }
        let proposals = (1..=50).map(|number| {
            let leader = stores[0].clone();
            tokio::spawn(async move {
                let node = Change::CreateNode(Box::new(testing::node(number)));
                let command = Command {
                    at: Timestamp(0),
                    changes: vec![node],
                };
                leader.propose(command).await.unwrap()
            })
        });
        let mut last = None;
        for proposal in proposals.collect::<Vec<_>>() {
            last = last.max(Some(proposal.await.unwrap().version));
        }
        for store in &stores {
            let mut states = store.watch();
            let whole = states.wait_for(|state| Some(state.version()) >= last);
            assert_eq!(whole.await.unwrap().nodes().count(), 50);
        }
        for store in &stores {
            store.shutdown().await;
        }
    }

    #[tokio::test]
    async fn messages_and_answers_come_whole_and_in_order_however_they_arrive() {
        let mut bytes = BytesMut::new();
        put_message(&mut bytes, b"first").unwrap();
        put_message(&mut bytes, b"").unwrap();
        put_message(&mut bytes, &vec![7; 100_000]).unwrap();
        let whole = bytes.clone();
        let (near, mut far) = local_stream();
        let mut near: Stream = Box::new(near);
        tokio::spawn(async move {
            for piece in whole.chunks(999) {
                far.write_all(piece).await.unwrap();
            }
        });
        let mut read = BytesMut::new();
        let mut next = async || next_message(&mut near, &mut read).await.unwrap();
        assert_eq!(next().await, Some(b"first".to_vec()));
        assert_eq!(next().await, Some(Vec::new()));
        assert_eq!(next().await, Some(vec![7; 100_000]));
        assert_eq!(next().await, None, "it hung up between two messages");

        let (near, mut far) = local_stream();
        let mut near: Stream = Box::new(near);
        let mut answers = BytesMut::new();
        put_answer(&mut answers, &Ok(b"yes".to_vec())).unwrap();
        put_answer(&mut answers, &Err(AnswerError::Unexpected)).unwrap();
        answers.put_u8(0);
        far.write_all(&answers).await.unwrap();
        drop(far);
        let mut read = BytesMut::new();
        let mut next = async || next_answer(&mut near, &mut read).await;
        assert!(matches!(next().await, Ok(Answer::Done(bytes)) if bytes == b"yes"));
        assert!(matches!(next().await, Ok(Answer::Refused(_))));
        assert!(next().await.is_err(), "it hung up in the middle of one");
    }

    #[test]
    fn a_members_address_names_its_node() {
        let address = MemberAddress {
            node: NodeId::from_random([3; 17]),
            addr: "[2001:db8::1]:2377".to_owned(),
        };
        assert_eq!(MemberAddress::parse(&address.to_string()), Some(address));
        assert_eq!(MemberAddress::parse(""), None);
        assert_eq!(MemberAddress::parse("10.0.0.1:2377"), None);
    }
}
