//! Sends a directory (tonistiigi/fsutil:send.go): first a list of all entries, then the files that the receiver requests. Clients send
//! build contexts this way, and the daemon sends local outputs.

use std::io::{self, Read};

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;

use crate::{
    grpc::{Call, Status, append, encode},
    messages::{Packet, Stat},
};

/// The maximum size of the file data in one packet, and the size at which a batch of packets is
/// sent.
const CHUNK_SIZE: usize = 32 << 10;

/// The bits of Go's `os.FileMode` for each type of file in stat(2).
const KINDS: [(u32, u32); 6] = [
    (0o040_000, Stat::DIRECTORY),
    (0o120_000, Stat::SYMLINK),
    (0o060_000, DEVICE),
    (0o020_000, DEVICE | 1 << 21),
    (0o010_000, 1 << 25),
    (0o140_000, 1 << 24),
];
const DEVICE: u32 = 1 << 26;
/// Go's bit for a file of unknown type.
const IRREGULAR: u32 = 1 << 19;
/// Go's bits for setuid, setgid and sticky.
const SPECIAL: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

impl Stat {
    pub const DIRECTORY: u32 = 1 << 31;
    pub const SYMLINK: u32 = 1 << 27;

    /// Converts `st_mode` to the form of [`Stat::mode`].
    pub fn mode_of(unix: u32) -> u32 {
        let kind = KINDS.iter().filter(|(kind, _)| unix & 0o170_000 == *kind);
        let special = SPECIAL.iter().filter(|(bit, _)| unix & bit != 0);
        unix & 0o777 | kind.chain(special).map(|(_, go)| go).sum::<u32>()
    }

    /// Returns the mode for chmod(2).
    pub fn permissions(&self) -> u32 {
        let special = SPECIAL.iter().filter(|(_, go)| self.mode & go != 0);
        self.mode & 0o777 | special.map(|(bit, _)| bit).sum::<u32>()
    }

    /// Whether this is a regular file or a hard link to one.
    pub fn is_file(&self) -> bool {
        self.mode & IRREGULAR == 0 && KINDS.iter().all(|(_, go)| self.mode & go == 0)
    }
}

/// Files that can be sent. Both methods may block.
pub trait Directory: Send + 'static {
    /// Calls `each` for every entry, sorted by name, with a directory before its entries.
    fn list(&self, each: &mut dyn FnMut(Stat) -> io::Result<()>) -> io::Result<()>;

    /// Opens a regular file that was listed.
    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>>;
}

/// Serves `directory` until the receiver finishes. An unreadable file fails the call at both ends.
pub(crate) async fn send(call: Call, directory: Box<dyn Directory>) -> Result<(), Status> {
    let Call {
        sender,
        mut messages,
    } = call;
    // This queue holds the IDs of requested files. Its length is limited by the number of listed entries.
    let (requests, requested) = mpsc::unbounded_channel();
    let mut outbox = Outbox {
        sender: sender.clone(),
        batch: BytesMut::new(),
    };
    let mut sending =
        tokio::task::spawn_blocking(move || serve(&*directory, &mut outbox, requested));
    let receiving = async {
        loop {
            let ended =
                || Status::new(Status::UNAVAILABLE, "the receiver closed the file transfer");
            let packet = messages.next::<Packet>().await?.ok_or_else(ended)?;
            match packet.kind {
                // Ignore a closed queue. It means that the sending thread has failed, and that thread returns the error.
                Packet::REQUEST => drop(requests.send(packet.id)),
                Packet::FINISH => return Ok(()),
                Packet::ERROR => {
                    let text = String::from_utf8_lossy(&packet.data);
                    return Err(Status::unknown(text));
                }
                _ => {}
            }
        }
    };
    // The sending thread finishes first only if it fails.
    tokio::select! {
        received = receiving => received?,
        sent = &mut sending => {
            let sent = sent.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
            let text = sent.err().map(|error| error.to_string()).unwrap_or_default();
            let failure = Packet {
                data: text.clone().into(),
                ..Packet::of(Packet::ERROR, 0)
            };
            if sender.send(encode(&failure)).await.is_ok() {
                drop(sender);
                // Wait for the receiver to end the call, because ending it here could discard the error message.
                while let Ok(Some(_)) = messages.next::<Packet>().await {}
            }
            return Err(Status::unknown(text));
        }
    }
    drop(requests);
    // The receiver may have ended the call already.
    let _ = sender.send(encode(&Packet::of(Packet::FINISH, 0))).await;
    drop(sender);
    while messages.next::<Packet>().await?.is_some() {}
    Ok(())
}

fn serve(
    directory: &dyn Directory,
    outbox: &mut Outbox,
    mut requested: mpsc::UnboundedReceiver<u32>,
) -> io::Result<()> {
    // An entry's ID is its index.
    let mut paths = Vec::new();
    directory.list(&mut |stat| {
        paths.push((stat.is_file() && stat.link.is_empty()).then(|| stat.path.clone()));
        outbox.add(&Packet {
            stat: Some(stat),
            ..Packet::of(Packet::STAT, 0)
        })
    })?;
    outbox.add(&Packet::of(Packet::STAT, 0))?;
    let mut buffer = vec![0; CHUNK_SIZE];
    loop {
        if requested.is_empty() {
            outbox.flush()?;
        }
        let Some(id) = requested.blocking_recv() else {
            return Ok(());
        };
        let path = paths.get(id as usize).and_then(Option::as_ref);
        let path =
            path.ok_or_else(|| io::Error::other(format!("entry {id} is not a regular file")))?;
        let mut file = directory.open(path)?;
        loop {
            let count = file.read(&mut buffer)?;
            outbox.add(&Packet {
                data: Bytes::copy_from_slice(&buffer[..count]),
                ..Packet::of(Packet::DATA, id)
            })?;
            if count == 0 {
                break;
            }
        }
    }
}

/// Batches small packets.
struct Outbox {
    sender: mpsc::Sender<Bytes>,
    batch: BytesMut,
}

impl Outbox {
    fn add(&mut self, packet: &Packet) -> io::Result<()> {
        append(packet, &mut self.batch);
        if self.batch.len() < CHUNK_SIZE {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let sent = self.sender.blocking_send(self.batch.split().freeze());
        sent.map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the receiver has disconnected"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_convert_to_and_from_go() {
        for (unix, go, is_file) in [
            (0o104_755, 1 << 23 | 0o755, true),
            (0o041_777, 1 << 31 | 1 << 20 | 0o777, false),
            (0o120_777, 1 << 27 | 0o777, false),
            (0o020_666, 1 << 26 | 1 << 21 | 0o666, false),
            (0o140_600, 1 << 24 | 0o600, false),
        ] {
            let stat = Stat {
                mode: Stat::mode_of(unix),
                ..Stat::default()
            };
            assert_eq!(stat.mode, go, "{unix:o}");
            assert_eq!(stat.permissions(), unix & 0o7777);
            assert_eq!(stat.is_file(), is_file, "{unix:o}");
        }
    }
}
