//! Takes over a directory of the client (tonistiigi/fsutil:receive.go). Every path is taken for hostile.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io,
    sync::Arc,
    time::SystemTime,
};

use bytes::{Bytes, BytesMut};
use shoal_engine::{Bundle, ContentId, NewFile, Tree};
use tokio::sync::mpsc;

use super::{
    contexts::{Known, Listed, Stamp},
    grpc::{Call, Status, append, encode},
    messages::{Packet, Stat},
};

/// Files that are asked for at once.
const OPEN_MAX: usize = 256;
/// Orders go to the writer together, once they stand for this many bytes: waking it costs more than most of them do.
const BATCH: usize = 256 << 10;
/// What an order counts beside its data.
const ORDER: usize = 1 << 10;
/// Batches that wait to be written.
const WAITING: usize = 4;

enum Order {
    Entry(u32, Stat),
    /// The same as in the directory before.
    Known(Stat),
    Data(u32, Bytes),
}

/// Receives all that the client lists.
pub(super) async fn receive(call: Call, spool: File) -> Result<Bundle, Status> {
    let received = receive_changes(call, spool, None).await;
    received.map(|(bundle, _)| bundle)
}

/// The same, but for what has not changed since `earlier`; with what the client has said of the files.
pub(super) async fn receive_changes(
    call: Call,
    spool: File,
    earlier: Option<Arc<Known>>,
) -> Result<(Bundle, Listed), Status> {
    let (orders, mut receiver) = mpsc::channel::<Vec<Order>>(WAITING);
    let before = earlier.clone();
    let writing = tokio::task::spawn_blocking(move || {
        let mut writer = Writer {
            bundle: Bundle::new(spool),
            files: HashMap::new(),
        };
        for order in std::iter::from_fn(|| receiver.blocking_recv()).flatten() {
            match order {
                Order::Entry(id, stat) => writer.entry(id, &stat)?,
                Order::Known(stat) => {
                    let earlier = before.as_ref().map(|known| &*known.tree);
                    writer.keep(&stat, earlier)?;
                }
                Order::Data(id, data) => writer.data(id, &data)?,
            }
        }
        Ok::<_, io::Error>(writer.bundle)
    });
    let taken = take(call, &orders, earlier.as_deref()).await;
    drop(orders);
    let written = writing.await;
    let written = written.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    // The reason is with the writer when it has stopped to listen.
    let bundle = written.map_err(|error| {
        Status::new(
            Status::INVALID,
            format!("keep files of the client: {error}"),
        )
    })?;
    taken.map(|listed| (bundle, listed))
}

/// Asks for the files that are not known; what is said of all of them.
async fn take(
    call: Call,
    orders: &mpsc::Sender<Vec<Order>>,
    earlier: Option<&Known>,
) -> Result<Listed, Status> {
    let Call {
        sender,
        mut messages,
    } = call;
    let gone = || Status::new(Status::UNAVAILABLE, "the client has stopped sending files");
    let mut next_id = 0;
    // The time from before any file is read.
    let (mut listed, now) = (Listed::default(), SystemTime::now());
    // Files that are on their way, each with the bytes that it still lacks.
    let mut coming: HashMap<u32, (Stamp, i64)> = HashMap::new();
    let (mut wanted, mut open) = (VecDeque::new(), 0);
    let mut is_listed = false;
    let (mut batch, mut bytes) = (Vec::new(), 0);
    loop {
        // Many at once: each frame wakes the client.
        if !wanted.is_empty() && open <= OPEN_MAX / 2 && (is_listed || wanted.len() >= OPEN_MAX / 2)
        {
            let mut requests = BytesMut::new();
            for id in wanted.drain(..wanted.len().min(OPEN_MAX - open)) {
                append(&Packet::of(Packet::REQUEST, id), &mut requests);
                open += 1;
            }
            sender.send(requests.freeze()).await.map_err(|_| gone())?;
        }
        if is_listed && open == 0 {
            // A writer that has failed says why.
            let _ = orders.send(batch).await;
            let finish = encode(&Packet::of(Packet::FINISH, 0));
            sender.send(finish).await.map_err(|_| gone())?;
            // The same comes back, and the end of the stream.
            while messages
                .next::<Packet>()
                .await?
                .is_some_and(|p| p.kind != Packet::FINISH)
            {}
            return Ok(listed);
        }
        let packet = messages.next::<Packet>().await?.ok_or_else(gone)?;
        bytes += ORDER + packet.data.len();
        let order = match (packet.kind, packet.stat) {
            (Packet::STAT, Some(stat)) => {
                let id = next_id;
                next_id += 1;
                let is_file = stat.is_file();
                if !is_file || !stat.link.is_empty() {
                    Order::Entry(id, stat)
                } else {
                    listed.count += 1;
                    match Stamp::of(&stat, now) {
                        Some(stamp) if earlier.is_some_and(|earlier| earlier.has(stamp)) => {
                            listed.stamps.insert(stamp);
                            Order::Known(stat)
                        }
                        stamp => {
                            listed.sent += 1;
                            coming.extend(stamp.map(|stamp| (id, (stamp, stat.size))));
                            wanted.push_back(id);
                            Order::Entry(id, stat)
                        }
                    }
                }
            }
            (Packet::STAT, None) => {
                is_listed = true;
                continue;
            }
            (Packet::DATA, _) => {
                if packet.data.is_empty() {
                    open = open.saturating_sub(1);
                    // A file that the client could not read comes as an empty one.
                    let whole = coming.remove(&packet.id).filter(|(_, left)| *left == 0);
                    listed.stamps.extend(whole.map(|(stamp, _)| stamp));
                } else if let Some((_, left)) = coming.get_mut(&packet.id) {
                    *left = left.saturating_sub_unsigned(packet.data.len() as u64);
                }
                Order::Data(packet.id, packet.data)
            }
            (Packet::ERROR, _) => {
                let text = String::from_utf8_lossy(&packet.data).into_owned();
                return Err(Status::new(Status::UNKNOWN, text));
            }
            _ => continue,
        };
        batch.push(order);
        if bytes < BATCH {
            continue;
        }
        bytes = 0;
        if orders.send(std::mem::take(&mut batch)).await.is_err() {
            // It has failed, and says why.
            return Ok(listed);
        }
    }
}

/// Puts what comes into a bundle.
struct Writer {
    bundle: Bundle,
    /// Files that were announced, by their numbers.
    files: HashMap<u32, ContentId>,
}

impl Writer {
    fn entry(&mut self, id: u32, stat: &Stat) -> io::Result<()> {
        let path = &stat.path;
        let file = look(stat);
        if stat.mode & Stat::DIRECTORY != 0 {
            self.bundle.add_directory(path, file)
        } else if stat.mode & Stat::SYMLINK != 0 {
            self.bundle.add_link(path, file, &stat.link)
        } else if !stat.is_file() {
            // Devices and sockets mean nothing elsewhere.
            Ok(())
        } else if stat.link.is_empty() {
            let content = self.bundle.add_file(path, file)?;
            self.files.insert(id, content);
            Ok(())
        } else {
            self.bundle.add_name(path, &stat.link)
        }
    }

    /// Takes a file over from the directory as it was.
    fn keep(&mut self, stat: &Stat, earlier: Option<&Tree>) -> io::Result<()> {
        let earlier = earlier.ok_or(io::ErrorKind::NotFound)?;
        self.bundle.keep(&stat.path, look(stat), earlier)
    }

    fn data(&mut self, id: u32, data: &[u8]) -> io::Result<()> {
        let Some(content) = self.files.get(&id) else {
            let text = "content came that nobody asked for";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        };
        if data.is_empty() {
            self.files.remove(&id);
            return Ok(());
        }
        self.bundle.append(*content, data)
    }
}

fn look(stat: &Stat) -> NewFile {
    NewFile {
        mode: stat.permissions(),
        uid: stat.uid,
        gid: stat.gid,
        modified: stat.modified.div_euclid(1_000_000_000),
        attributes: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_come_as_they_are_sent() {
        let stat = |path: &str, mode: u32, link: &str| Stat {
            path: path.into(),
            mode,
            link: link.into(),
            ..Stat::default()
        };
        let mut writer = Writer {
            bundle: Bundle::new(tempfile::tempfile().unwrap()),
            files: HashMap::new(),
        };
        writer
            .entry(0, &stat("a", Stat::DIRECTORY | 0o700, ""))
            .unwrap();
        writer.entry(1, &stat("a/b", 1 << 23 | 0o755, "")).unwrap();
        writer.entry(2, &stat("a/c", 0o755, "a/b")).unwrap();
        writer
            .entry(3, &stat("d", Stat::SYMLINK | 0o777, "a/b"))
            .unwrap();
        writer.data(1, b"text").unwrap();
        writer.data(1, b"").unwrap();
        assert!(writer.data(1, b"more").is_err());
        assert!(writer.entry(4, &stat("../x", 0o644, "")).is_err());
        let tree = Tree::bundle(writer.bundle);
        assert_eq!(tree.read(b"d", 9).unwrap().unwrap(), b"text");
        assert_eq!(tree.status(b"a/c").unwrap().unwrap().mode, 0o4755);
    }
}
