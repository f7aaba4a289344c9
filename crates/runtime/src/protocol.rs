//! The protocol between the daemon and the supervisor: JSON frames and file descriptors over a unix stream
//! socket.
//!
//! A frame is a length (four bytes, little-endian) followed by that many bytes of JSON. A reply repeats its request's
//! sequence number, and replies may arrive in any order. Descriptors are sent with the first byte of the frame that
//! announces them. All requests except two are idempotent, so a client retries after a broken connection.

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cgroup::CgroupError;
use crate::errors::chain;
use crate::id_map::IdMap;
use crate::plan::{ExecPlan, Plan, SessionPlan};
use crate::state::{ContainerState, ExecOutcome, ExitStatus, Started};

/// The protocol version, increased with every incompatible change. [`Request::Hello`], [`Request::Upgrade`] and their
/// replies may only gain fields with defaults, because they are used to resolve a version mismatch.
pub(crate) const PROTOCOL: u32 = 5;

/// Identifies the build of an executable by this crate's version and the file's size and modification time. These do not
/// depend on how it is run: a copy in memory has them too.
pub(crate) fn build_of(exe: &Path) -> io::Result<String> {
    let file = fs::metadata(exe)?;
    let (seconds, nanoseconds) = (file.mtime(), file.mtime_nsec());
    let version = env!("CARGO_PKG_VERSION");
    Ok(format!(
        "{version} {} {seconds}.{nanoseconds:09}",
        file.len()
    ))
}

/// The longest frame either side accepts; a plan with thousands of mounts is far below it.
const MAX_FRAME: usize = 64 << 20;

#[derive(Serialize, Deserialize)]
pub(crate) struct Frame<T> {
    pub(crate) sequence: u64,
    /// How many descriptors belong to this frame.
    pub(crate) fds: usize,
    pub(crate) body: T,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// The first request on every connection, with the exit statuses that the daemon saw while no
    /// supervisor ran.
    Hello {
        exits: Vec<(String, i32)>,
    },
    Create(Box<Plan>),
    Start {
        id: String,
    },
    Signal {
        id: String,
        signal: i32,
    },
    Kill {
        id: String,
    },
    Freeze {
        id: String,
        frozen: bool,
    },
    List,
    /// Ids with state on disk and without a container.
    Remains,
    State {
        id: String,
    },
    Wait {
        id: String,
    },
    /// The container's pidfd and output FIFOs, for the daemon to hold; and its root, if its layer is kept.
    Hold {
        id: String,
    },
    Netns {
        id: String,
    },
    Delete {
        id: String,
    },
    /// Runs a process in a running container, and replies when it and its descendants have exited. It is not
    /// idempotent, so it is never retried.
    Exec {
        id: String,
        plan: ExecPlan,
    },
    /// Opens the root of a container that has a process. Otherwise nothing is mounted, and the reply is [`Reply::Done`].
    Root {
        id: String,
    },
    /// Streams a container's output from now on; see [`Reply::Attached`]. This supervisor reads
    /// only `id`, but those up to release 0.6.0 need the other fields too.
    Attach {
        id: String,
        stdout: bool,
        stderr: bool,
        /// Always set: the client understands [`Reply::Attached`].
        resumable: bool,
    },
    /// Starts a process in a running container, and replies when its command runs. Like [`Request::Exec`], it is never
    /// retried.
    StartSession {
        id: String,
        plan: Box<SessionPlan>,
    },
    WaitForSession(SessionId),
    /// Switches to another executable, in the same process and with the same children.
    Upgrade {
        exe: std::path::PathBuf,
        /// Always set. Otherwise, a supervisor up to release 0.6.0 would kill the running sessions.
        #[serde(default)]
        adopts_sessions: bool,
    },
    Shutdown,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Hello {
        pid: u32,
        #[serde(default)]
        protocol: u32,
        /// See [`build_of`].
        #[serde(default)]
        build: String,
    },
    /// Carries the descriptors of [`Reply::Held`] and the network namespace.
    Created {
        pid: u32,
        root: bool,
    },
    /// Carries the pidfd, the root directory if `root` is set, and the two FIFOs.
    Held {
        root: bool,
    },
    Started(Started),
    States(Vec<ContainerState>),
    Ids(Vec<String>),
    State(Option<ContainerState>),
    Exited(ExitStatus),
    Executed(ExecOutcome),
    /// Carries the daemon's ends of the process's streams.
    Running(SessionId),
    /// The exit code of a process in a container, or 128 plus the number of the signal that killed
    /// it.
    Ended(i32),
    /// Carries a socket with the frames of both streams, and the replay file, in which they begin at `start`.
    Attached {
        start: u64,
        terminal: bool,
    },
    /// Carries the root directory of a container. With `remap`, the owners of its files are host IDs.
    Root {
        remap: Option<IdMap>,
    },
    /// Carries the requested descriptors.
    Descriptors,
    Failed(Failure),
}

/// Identifies a process that was started in a container. It is unique until the next reboot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionId {
    pub(crate) pid: u32,
    /// In clock ticks since boot.
    pub(crate) start_time: u64,
}

/// Why a request failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// There is no such container.
    NotFound,
    /// The container is in the wrong state, which the text names.
    State(String),
    /// The command could not be started, or creation failed permanently.
    Start { message: String, exit_code: i32 },
    /// A step of the work failed; the text names it and its cause.
    Step(String),
    /// A process in a container was killed because the supervisor is being upgraded.
    Interrupted,
}

impl Failure {
    pub(crate) fn state(message: &str) -> Self {
        Self::State(message.to_owned())
    }
}

impl From<CgroupError> for Failure {
    fn from(error: CgroupError) -> Self {
        Self::Step(chain(&error))
    }
}

/// Encodes a frame.
pub(crate) fn encode<T: Serialize>(sequence: u64, fds: usize, body: &T) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    serde_json::to_writer(
        &mut bytes,
        &Frame {
            sequence,
            fds,
            body,
        },
    )
    .expect("messages are plain data with string keys");
    let length = u32::try_from(bytes.len() - 4).expect("messages are below 4 GiB");
    bytes[..4].copy_from_slice(&length.to_le_bytes());
    bytes
}

/// Buffers received bytes and descriptors until a frame is complete.
#[derive(Default)]
pub(crate) struct Decoder {
    pub(crate) bytes: Vec<u8>,
    pub(crate) fds: VecDeque<OwnedFd>,
}

/// The stream violates the protocol, so the connection is unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("a frame of {0} bytes exceeds the size limit")]
    TooLong(usize),
    #[error("a frame has fewer file descriptors than it declares")]
    MissingDescriptors,
    #[error("malformed message")]
    Malformed(#[from] serde_json::Error),
}

/// A whole frame, if one has arrived, with its descriptors.
pub(crate) type Received<T> = Option<(Frame<T>, Vec<OwnedFd>)>;

impl Decoder {
    /// Takes the next whole frame, with its descriptors.
    pub(crate) fn next<T: DeserializeOwned>(&mut self) -> Result<Received<T>, ProtocolError> {
        let Some((prefix, rest)) = self.bytes.split_first_chunk::<4>() else {
            return Ok(None);
        };
        let length = u32::from_le_bytes(*prefix) as usize;
        if length > MAX_FRAME {
            return Err(ProtocolError::TooLong(length));
        }
        if rest.len() < length {
            return Ok(None);
        }
        let frame: Frame<T> = serde_json::from_slice(&rest[..length])?;
        self.bytes.drain(..4 + length);
        if frame.fds > self.fds.len() {
            return Err(ProtocolError::MissingDescriptors);
        }
        let fds = self.fds.drain(..frame.fds).collect();
        Ok(Some((frame, fds)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_frames_are_decoded_correctly_wherever_the_input_is_split() {
        let mut wire = encode(7, 0, &Request::List);
        wire.extend(encode(8, 0, &Request::Wait { id: "x".to_owned() }));
        for cut in 0..wire.len() {
            let mut decoder = Decoder::default();
            let mut seen = Vec::new();
            for part in [&wire[..cut], &wire[cut..]] {
                decoder.bytes.extend(part);
                while let Some((frame, _)) = decoder.next::<Request>().expect("well-formed") {
                    seen.push(frame.sequence);
                }
            }
            assert_eq!(seen, [7, 8], "cut at {cut}");
        }
    }

    #[test]
    fn the_supervisor_protocol_refuses_oversized_or_malformed_messages() {
        let mut decoder = Decoder {
            bytes: vec![0xff; 8],
            fds: VecDeque::new(),
        };
        assert!(matches!(
            decoder.next::<Request>(),
            Err(ProtocolError::TooLong(_))
        ));
        let mut decoder = Decoder {
            bytes: vec![2, 0, 0, 0, b'{', b'x'],
            fds: VecDeque::new(),
        };
        assert!(matches!(
            decoder.next::<Request>(),
            Err(ProtocolError::Malformed(_))
        ));
    }
}
