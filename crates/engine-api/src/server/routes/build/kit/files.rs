//! Takes over a directory of the client (tonistiigi/fsutil:receive.go). Every path is taken for hostile.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io,
    sync::Arc,
};

use bytes::Bytes;
use rustix::fs::FileType;
use shoal_engine::{Bundle, ContentId, FileStatus, NewFile, Tree};
use tokio::sync::mpsc;

use super::{
    contexts::Known,
    grpc::{Call, Status, encode},
    messages::{Packet, Stat},
};

/// Go's bits for what is no regular file.
const DIRECTORY: u32 = 1 << 31;
const SYMLINK: u32 = 1 << 27;
const DEVICE: u32 = 1 << 26;
const PIPE: u32 = 1 << 25;
const CHARACTER: u32 = 1 << 21;
const OTHERS: u32 = DEVICE | PIPE | 1 << 24 | CHARACTER | 1 << 19;
/// And for those above the permissions.
const SETUID: u32 = 1 << 23;
const SETGID: u32 = 1 << 22;
const STICKY: u32 = 1 << 20;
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
) -> Result<(Bundle, Vec<Stat>), Status> {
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
) -> Result<Vec<Stat>, Status> {
    let Call {
        sender,
        mut messages,
    } = call;
    let gone = || Status::new(Status::UNAVAILABLE, "the client has stopped sending files");
    let mut next_id = 0;
    let mut listed = Vec::new();
    let (mut wanted, mut open) = (VecDeque::new(), 0);
    let mut is_listed = false;
    let (mut batch, mut bytes) = (Vec::new(), 0);
    loop {
        while open < OPEN_MAX
            && let Some(id) = wanted.pop_front()
        {
            let request = encode(&Packet::of(Packet::REQUEST, id));
            sender.send(request).await.map_err(|_| gone())?;
            open += 1;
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
                let is_file = stat.mode & (DIRECTORY | SYMLINK | OTHERS) == 0;
                let is_known = earlier.is_some_and(|earlier| earlier.has(&stat));
                if !is_file || !stat.link.is_empty() {
                    Order::Entry(id, stat)
                } else {
                    listed.push(stat.clone());
                    if is_known {
                        Order::Known(stat)
                    } else {
                        wanted.push_back(id);
                        Order::Entry(id, stat)
                    }
                }
            }
            (Packet::STAT, None) => {
                is_listed = true;
                continue;
            }
            (Packet::DATA, _) => {
                open -= usize::from(packet.data.is_empty() && open > 0);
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
        let path = stat.path.as_bytes();
        let file = look(stat);
        if stat.mode & DIRECTORY != 0 {
            self.bundle.add_directory(path, file)
        } else if stat.mode & SYMLINK != 0 {
            self.bundle.add_link(path, file, stat.link.as_bytes())
        } else if stat.mode & OTHERS != 0 {
            // Devices and sockets mean nothing elsewhere.
            Ok(())
        } else if stat.link.is_empty() {
            let content = self.bundle.add_file(path, file)?;
            self.files.insert(id, content);
            Ok(())
        } else {
            self.bundle.add_name(path, stat.link.as_bytes())
        }
    }

    /// Takes a file over from the directory as it was.
    fn keep(&mut self, stat: &Stat, earlier: Option<&Tree>) -> io::Result<()> {
        let earlier = earlier.ok_or(io::ErrorKind::NotFound)?;
        self.bundle.keep(stat.path.as_bytes(), look(stat), earlier)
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
        mode: mode(stat.mode),
        uid: stat.uid,
        gid: stat.gid,
        modified: stat.modified.div_euclid(1_000_000_000),
        attributes: Vec::new(),
    }
}

const HIGH: [(u32, u32); 3] = [(SETUID, 0o4000), (SETGID, 0o2000), (STICKY, 0o1000)];

fn mode(go: u32) -> u32 {
    let high = HIGH.iter().filter(|(bit, _)| go & bit != 0);
    go & 0o777 | high.map(|(_, mode)| mode).sum::<u32>()
}

/// The same the other way round, with what kind of file it is.
pub(super) fn go_mode(status: &FileStatus) -> u32 {
    let high = HIGH.iter().filter(|(_, mode)| status.mode & mode != 0);
    let kind = match status.kind {
        FileType::Directory => DIRECTORY,
        FileType::Symlink => SYMLINK,
        FileType::BlockDevice => DEVICE,
        FileType::CharacterDevice => DEVICE | CHARACTER,
        FileType::Fifo => PIPE,
        _ => 0,
    };
    status.mode & 0o777 | kind | high.map(|(bit, _)| bit).sum::<u32>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_come_as_they_are_sent() {
        let stat = |path: &str, mode: u32, link: &str| Stat {
            path: path.to_owned(),
            mode,
            link: link.to_owned(),
            ..Stat::default()
        };
        let mut writer = Writer {
            bundle: Bundle::new(tempfile::tempfile().unwrap()),
            files: HashMap::new(),
        };
        writer.entry(0, &stat("a", DIRECTORY | 0o700, "")).unwrap();
        writer.entry(1, &stat("a/b", SETUID | 0o755, "")).unwrap();
        writer.entry(2, &stat("a/c", 0o755, "a/b")).unwrap();
        writer.entry(3, &stat("d", SYMLINK | 0o777, "a/b")).unwrap();
        writer.data(1, b"text").unwrap();
        writer.data(1, b"").unwrap();
        assert!(writer.data(1, b"more").is_err());
        assert!(writer.entry(4, &stat("../x", 0o644, "")).is_err());
        let tree = Tree::bundle(writer.bundle);
        assert_eq!(tree.read(b"d", 9).unwrap().unwrap(), b"text");
        assert_eq!(tree.status(b"a/c").unwrap().unwrap().mode, 0o4755);
    }
}
