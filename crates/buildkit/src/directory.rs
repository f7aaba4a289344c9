//! Sends a directory (tonistiigi/fsutil:send.go): a list of all entries, then the files that the other end asks for. Clients send
//! contexts this way, and the daemon the files that were built.

use std::io::{self, Read};

use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;

use super::{
    grpc::{Call, Status, append, encode},
    messages::{Packet, Stat},
};

/// Bytes of a file in one packet, and of the packets that are sent together.
const PIECE: usize = 32 << 10;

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
/// Go's bit for a file of no known type.
const IRREGULAR: u32 = 1 << 19;
/// And its bits for set-user-id, set-group-id and sticky.
const HIGH: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

impl Stat {
    pub const DIRECTORY: u32 = 1 << 31;
    pub const SYMLINK: u32 = 1 << 27;

    /// Converts `st_mode` to the form of [`Stat::mode`].
    pub fn mode_of(unix: u32) -> u32 {
        let kind = KINDS.iter().filter(|(kind, _)| unix & 0o170_000 == *kind);
        let high = HIGH.iter().filter(|(bit, _)| unix & bit != 0);
        unix & 0o777 | kind.chain(high).map(|(_, go)| go).sum::<u32>()
    }

    /// The mode as chmod(2) takes it.
    pub fn permissions(&self) -> u32 {
        let high = HIGH.iter().filter(|(_, go)| self.mode & go != 0);
        self.mode & 0o777 | high.map(|(bit, _)| bit).sum::<u32>()
    }

    /// A regular file, or another name of one.
    pub fn is_file(&self) -> bool {
        self.mode & IRREGULAR == 0 && KINDS.iter().all(|(_, go)| self.mode & go == 0)
    }
}

/// Files that can be sent. Both methods may block.
pub trait Directory: Send + 'static {
    /// Names every entry, sorted by name, each directory before its entries.
    fn list(&self, each: &mut dyn FnMut(Stat) -> io::Result<()>) -> io::Result<()>;

    /// Opens a regular file that was listed.
    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>>;
}

/// Serves `directory` until the other end has all it wants. A file that cannot be read is an error at both ends.
pub async fn send(call: Call, directory: Box<dyn Directory>) -> Result<(), Status> {
    let Call {
        sender,
        mut messages,
    } = call;
    // Numbers of files: as many at most as were listed.
    let (wanted, orders) = mpsc::unbounded_channel();
    let mut outbox = Outbox {
        sender: sender.clone(),
        waiting: BytesMut::new(),
    };
    let mut sending = tokio::task::spawn_blocking(move || serve(&*directory, &mut outbox, orders));
    let hearing = async {
        loop {
            let ended = || Status::new(Status::UNAVAILABLE, "the other end took no files");
            let packet = messages.next::<Packet>().await?.ok_or_else(ended)?;
            match packet.kind {
                // If the sender has failed, it says why.
                Packet::REQUEST => drop(wanted.send(packet.id)),
                Packet::FINISH => return Ok(()),
                Packet::ERROR => {
                    let text = String::from_utf8_lossy(&packet.data);
                    return Err(Status::new(Status::UNKNOWN, text));
                }
                _ => {}
            }
        }
    };
    // Whichever ends first ends the other. The sender ends by itself only with an error.
    tokio::select! {
        heard = hearing => heard?,
        sent = &mut sending => {
            let sent = sent.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
            let text = sent.err().map(|error| error.to_string()).unwrap_or_default();
            let failure = Packet {
                data: text.clone().into(),
                ..Packet::of(Packet::ERROR, 0)
            };
            if sender.send(encode(&failure)).await.is_ok() {
                drop(sender);
                // To end the call now could take the reason with it.
                while let Ok(Some(_)) = messages.next::<Packet>().await {}
            }
            return Err(Status::new(Status::UNKNOWN, text));
        }
    }
    drop(wanted);
    // The other end may have ended the call by itself.
    let _ = sender.send(encode(&Packet::of(Packet::FINISH, 0))).await;
    drop(sender);
    while messages.next::<Packet>().await?.is_some() {}
    Ok(())
}

fn serve(
    directory: &dyn Directory,
    outbox: &mut Outbox,
    mut orders: mpsc::UnboundedReceiver<u32>,
) -> io::Result<()> {
    // The place of a path is its number.
    let mut paths = Vec::new();
    directory.list(&mut |stat| {
        paths.push((stat.is_file() && stat.link.is_empty()).then(|| stat.path.clone()));
        outbox.add(&Packet {
            stat: Some(stat),
            ..Packet::of(Packet::STAT, 0)
        })
    })?;
    outbox.add(&Packet::of(Packet::STAT, 0))?;
    let mut buffer = vec![0; PIECE];
    loop {
        if orders.is_empty() {
            outbox.flush()?;
        }
        let Some(id) = orders.blocking_recv() else {
            return Ok(());
        };
        let path = paths.get(id as usize).and_then(Option::as_ref);
        let path = path.ok_or_else(|| io::Error::other(format!("entry {id} is no file")))?;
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

/// Gathers small packets.
struct Outbox {
    sender: mpsc::Sender<Bytes>,
    waiting: BytesMut,
}

impl Outbox {
    fn add(&mut self, packet: &Packet) -> io::Result<()> {
        append(packet, &mut self.waiting);
        if self.waiting.len() < PIECE {
            return Ok(());
        }
        self.flush()
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        let sent = self.sender.blocking_send(self.waiting.split().freeze());
        sent.map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the other end has gone"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_those_of_go() {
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
