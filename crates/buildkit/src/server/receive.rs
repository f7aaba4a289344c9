//! Receives a directory from the client (tonistiigi/fsutil:receive.go). Paths are untrusted.

use std::{
    collections::{HashMap, VecDeque},
    fs::File,
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::{Bytes, BytesMut};
use sha2::{Digest as _, Sha256};
use shoal_engine::{Bundle, ContentId, NewFile, Tree};
use tokio::{sync::mpsc, time::timeout};

use super::context_cache::{CachedContext, Listing, Stamp};
use crate::{
    grpc::{Call, Status, append, encode},
    messages::{InlineDirectory, Packet, Stat},
};

/// The maximum number of outstanding file requests.
const OPEN_MAX: usize = 256;
/// Writes are batched up to this many bytes: waking the writer thread costs more than most writes.
const BATCH: usize = 256 << 10;
/// The fixed number of bytes that each write adds to the size of a batch, in addition to its data.
const WRITE_OVERHEAD: usize = 1 << 10;
/// The maximum number of batches queued for the writer.
const QUEUE_LENGTH: usize = 4;
/// How long a call stays open after its last file has arrived.
const FINISH_TIMEOUT: Duration = Duration::from_secs(30);

enum Write {
    Entry(u32, Stat),
    /// A file that is taken from the cache.
    Unchanged(Stat),
    Data(u32, Bytes),
}

/// Receives a directory into `spool`. Files that are unchanged since `previous` are not transferred.
pub(super) async fn receive(
    call: Call,
    spool: File,
    previous: Option<Arc<CachedContext>>,
) -> Result<(Tree, Listing), Status> {
    let (writes, mut receiver) = mpsc::channel::<Vec<Write>>(QUEUE_LENGTH);
    let before = previous.clone();
    let writing = tokio::task::spawn_blocking(move || {
        let mut writer = Writer {
            bundle: Bundle::new(spool),
            files: HashMap::new(),
        };
        for write in std::iter::from_fn(|| receiver.blocking_recv()).flatten() {
            match write {
                Write::Entry(id, stat) => writer.entry(id, &stat)?,
                Write::Unchanged(stat) => {
                    let previous = before.as_ref().map(|cached| &*cached.tree);
                    writer.keep(&stat, previous)?;
                }
                Write::Data(id, data) => writer.data(id, &data)?,
            }
        }
        Ok::<_, io::Error>(writer.bundle)
    });
    let listing = transfer(call, &writes, previous.as_deref()).await;
    drop(writes);
    let written = writing.await;
    let written = written.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
    // Report the writer's error first, because it also causes the transfer to fail.
    let bundle = written
        .map_err(|error| Status::invalid(format!("failed to store the client's files: {error}")))?;
    Ok((Tree::bundle(bundle), listing?))
}

/// Returns a tree with those of `paths` that `directory` has.
pub(super) fn inline_tree(
    directory: &InlineDirectory,
    paths: &[&str],
    spool: File,
) -> io::Result<Tree> {
    let mut bundle = Bundle::new(spool);
    let stat = Stat {
        mode: 0o644,
        ..Stat::default()
    };

    for (path, data) in &directory.files {
        if paths.contains(&path.as_str()) {
            let content = bundle.add_file(path.as_bytes(), new_file(&stat))?;
            bundle.append(content, data)?;
        }
    }
    Ok(Tree::bundle(bundle))
}

/// Requests the files that are not cached, and passes all entries to the writer.
async fn transfer(
    call: Call,
    writes: &mpsc::Sender<Vec<Write>>,
    previous: Option<&CachedContext>,
) -> Result<Listing, Status> {
    let Call {
        sender,
        mut messages,
    } = call;
    let gone = || Status::new(Status::UNAVAILABLE, "the client stopped sending files");
    let mut next_id = 0;
    // Read the clock before any file is transferred.
    let (mut listing, now) = (Listing::default(), SystemTime::now());
    // The files in transit, with the number of bytes still missing.
    let mut in_transit: HashMap<u32, (Stamp, i64)> = HashMap::new();
    let (mut wanted, mut open) = (VecDeque::new(), 0);
    let mut is_listed = false;
    let (mut batch, mut bytes) = (Vec::new(), 0);
    loop {
        // Requests are batched, because each frame wakes the client.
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
            // Ignore a send error. It means that the writer has failed, and the writer returns its own error.
            let _ = writes.send(batch).await;
            let finish = encode(&Packet::of(Packet::FINISH, 0));
            sender.send(finish).await.map_err(|_| gone())?;
            // The client echoes the packet and ends the stream. The build does not wait for that
            // round trip, but dropping the call would cancel it.
            tokio::spawn(timeout(FINISH_TIMEOUT, async move {
                let _sender = sender;
                while let Ok(Some(packet)) = messages.next::<Packet>().await
                    && packet.kind != Packet::FINISH
                {}
            }));
            return Ok(listing);
        }
        let packet = messages.next::<Packet>().await?.ok_or_else(gone)?;
        bytes += WRITE_OVERHEAD + packet.data.len();
        let write = match (packet.kind, packet.stat) {
            (Packet::STAT, Some(stat)) => {
                let id = next_id;
                next_id += 1;
                let is_file = stat.is_file();
                if !is_file || !stat.link.is_empty() {
                    Write::Entry(id, stat)
                } else {
                    listing.count += 1;
                    match Stamp::of(&stat, now) {
                        Some(stamp) if previous.is_some_and(|previous| previous.has(stamp)) => {
                            listing.stamps.insert(stamp);
                            Write::Unchanged(stat)
                        }
                        stamp => {
                            listing.sent += 1;
                            in_transit.extend(stamp.map(|stamp| (id, (stamp, stat.size))));
                            wanted.push_back(id);
                            Write::Entry(id, stat)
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
                    // A file that the client could not read arrives empty.
                    let complete = in_transit.remove(&packet.id).filter(|(_, left)| *left == 0);
                    listing.stamps.extend(complete.map(|(stamp, _)| stamp));
                } else if let Some((_, left)) = in_transit.get_mut(&packet.id) {
                    *left = left.saturating_sub_unsigned(packet.data.len() as u64);
                }
                Write::Data(packet.id, packet.data)
            }
            (Packet::ERROR, _) => {
                let text = String::from_utf8_lossy(&packet.data).into_owned();
                return Err(Status::unknown(text));
            }
            _ => continue,
        };
        batch.push(write);
        if bytes < BATCH {
            continue;
        }
        bytes = 0;
        if writes.send(std::mem::take(&mut batch)).await.is_err() {
            // The writer has failed, and will return its own error.
            return Ok(listing);
        }
    }
}

/// Writes received entries into a bundle.
struct Writer {
    bundle: Bundle,
    /// The files whose content is expected, by ID.
    files: HashMap<u32, (ContentId, Sha256)>,
}

impl Writer {
    fn entry(&mut self, id: u32, stat: &Stat) -> io::Result<()> {
        let path = &stat.path;
        let file = new_file(stat);
        if stat.mode & Stat::DIRECTORY != 0 {
            self.bundle.add_directory(path, file)
        } else if stat.mode & Stat::SYMLINK != 0 {
            self.bundle.add_link(path, file, &stat.link)
        } else if !stat.is_file() {
            // Devices and sockets are skipped.
            Ok(())
        } else if stat.link.is_empty() {
            let content = self.bundle.add_file(path, file)?;
            self.files.insert(id, (content, Sha256::new()));
            Ok(())
        } else {
            self.bundle.add_name(path, &stat.link)
        }
    }

    /// Reuses a file of the cached directory.
    fn keep(&mut self, stat: &Stat, previous: Option<&Tree>) -> io::Result<()> {
        let previous = previous.ok_or(io::ErrorKind::NotFound)?;
        self.bundle.keep(&stat.path, new_file(stat), previous)
    }

    fn data(&mut self, id: u32, data: &[u8]) -> io::Result<()> {
        let Some((content, hasher)) = self.files.get_mut(&id) else {
            let text = "received content that was not requested";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        };
        if data.is_empty() {
            self.bundle
                .set_digest(*content, hasher.finalize_reset().into());
            self.files.remove(&id);
            return Ok(());
        }
        hasher.update(data);
        self.bundle.append(*content, data)
    }
}

fn new_file(stat: &Stat) -> NewFile {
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
    fn received_entries_are_written_to_the_bundle() {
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
        let digest = tree.digest_cache(b"a/b").unwrap().get();
        assert_eq!(digest, Some(&Sha256::digest("text").into()));
        assert_eq!(tree.status(b"a/c").unwrap().unwrap().mode, 0o4755);
    }
}
