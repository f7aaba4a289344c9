//! Asking the managers of an existing swarm to take this node, for as long as none of them answers.
//!
//! What was asked for is remembered on the disk until it is done or taken back, so that a machine may start before
//! the managers that it is to join.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    time::Duration,
};

use serde::{Deserialize, Serialize};
use shoal_transport::{
    cluster::{self, ConnectError},
    identity::NodeKey,
    token::JoinToken,
};
use shoal_types::{
    NodeId,
    object::NodeDescription,
    spec::Availability,
    wire::{Accepted, JoinAnswer, JoinRequest, ManagerPeer},
};
use tokio::time::{self, Instant};
use tracing::warn;

use super::{
    home::{Home, HomeError},
    node::JoinError,
    place::Place,
    translate,
};

/// One question to a manager of the swarm to be joined, with its answer.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// A swarm that has no leader is asked again for this long.
const ELECTION_PATIENCE: Duration = Duration::from_secs(15);
/// Managers of which none answers are asked again for this long, while somebody waits for it.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(300);

/// What `swarm join` is given.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Joining {
    pub(crate) place: Place,
    pub(crate) remotes: Vec<String>,
    #[serde(with = "token")]
    pub(crate) token: JoinToken,
    pub(crate) availability: Availability,
}

mod token {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use shoal_transport::token::JoinToken;

    pub(crate) fn serialize<S: Serializer>(
        token: &JoinToken,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(token)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<JoinToken, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

/// A node that the managers have taken.
pub(crate) struct Admission {
    pub(crate) node: NodeId,
    pub(crate) key: NodeKey,
    pub(crate) accepted: Accepted,
}

impl Joining {
    /// On the disk when this returns, for root alone: the token lets anybody in.
    pub(crate) fn remember(&self, home: &Home) -> Result<(), HomeError> {
        let path = path(home);
        let temporary = path.with_extension("new");
        let bytes = serde_json::to_vec_pretty(self).expect("its keys are text");
        let written = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&temporary)
            .and_then(|mut file| {
                file.write_all(&bytes)?;
                file.sync_all()?;
                std::fs::rename(&temporary, &path)?;
                File::open(&home.data)?.sync_all()
            });
        written.map_err(|source| HomeError::Io {
            action: "write",
            path,
            source,
        })
    }

    pub(crate) fn remembered(home: &Home) -> Option<Self> {
        let path = path(home);
        let bytes = std::fs::read(&path).ok()?;
        let joining = serde_json::from_slice(&bytes);
        joining
            .inspect_err(|error| {
                warn!(path = %path.display(), %error, "the swarm to join is not known any more; join it again");
            })
            .ok()
    }

    pub(crate) fn forget(home: &Home) -> Result<(), HomeError> {
        let path = path(home);
        match std::fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(HomeError::Io {
                action: "remove",
                path,
                source,
            }),
            _ => Ok(()),
        }
    }

    /// Asks the managers in turn, and whomever they name, until one accepts or refuses, or none has answered for a while.
    /// Nothing of this node changes by it, and it may be dropped at any await.
    pub(crate) async fn ask(&self, description: NodeDescription) -> Result<Admission, JoinError> {
        let remotes = self.remotes.iter().map(String::as_str);
        let (_advertised, data_addr) = self.place.resolve(remotes)?;
        let started = Instant::now();
        loop {
            // Another name each time: a leader that died before it could answer may have taken the node by the last one.
            let node = NodeId::from_random(rand::random());
            let key = NodeKey::generate();
            let request = JoinRequest {
                secret: self.token.secret,
                node,
                signing_request: key.signing_request(),
                availability: self.availability,
                description: NodeDescription {
                    data_addr: Some(data_addr),
                    ..description.clone()
                },
                now: translate::from_jiff(jiff::Timestamp::now()),
            };
            let (failures, patience) = match self.ask_each(&request).await {
                Ok(accepted) => {
                    return Ok(Admission {
                        node,
                        key,
                        accepted,
                    });
                }
                Err(AskEachError::Refused(reason)) => return Err(JoinError::Refused(reason)),
                Err(AskEachError::Failed(failures)) => return Err(JoinError::Failed(failures)),
                // Managers that are electing a leader have one soon, or never.
                Err(AskEachError::Leaderless(failures)) => (failures, ELECTION_PATIENCE),
                Err(AskEachError::Unreachable(failures)) => (failures, PATIENCE),
            };
            if started.elapsed() >= patience {
                return Err(JoinError::Unreachable(failures));
            }
            time::sleep(PAUSE).await;
        }
    }

    async fn ask_each(&self, request: &JoinRequest) -> Result<Accepted, AskEachError> {
        let mut failures = Vec::new();
        let mut queue: Vec<String> = self.remotes.iter().rev().cloned().collect();
        let mut hops = 0;
        let (mut leaderless, mut answered) = (false, false);
        while let Some(addr) = queue.pop() {
            match ask_one(&addr, &self.token, request).await {
                Ok(JoinAnswer::Accepted(accepted)) => return Ok(*accepted),
                Ok(JoinAnswer::Refused { reason }) => return Err(AskEachError::Refused(reason)),
                Ok(JoinAnswer::Elsewhere { leader }) => {
                    hops += 1;
                    match leader {
                        Some(ManagerPeer { addr: leader, .. }) if hops < 8 => queue.push(leader),
                        _ => {
                            leaderless = true;
                            failures.push(format!("{addr}: the swarm has no leader at the moment"));
                        }
                    }
                }
                // What is wrong with the token is wrong with every manager.
                Err(error) if error.is_final() => {
                    return Err(AskEachError::Refused(translate::chain(&error)));
                }
                Err(error) => {
                    answered |= !error.is_silence();
                    failures.push(translate::chain(&error));
                }
            }
        }
        let failures = failures.join("; ");
        Err(if leaderless {
            AskEachError::Leaderless(failures)
        } else if answered {
            AskEachError::Failed(failures)
        } else {
            AskEachError::Unreachable(failures)
        })
    }
}

fn path(home: &Home) -> PathBuf {
    home.data.join("joining.json")
}

enum AskEachError {
    Refused(String),
    /// Somebody is there, and no time will make it a manager that takes this node: clocks differ, or it is something else.
    Failed(String),
    Leaderless(String),
    Unreachable(String),
}

#[derive(Debug, thiserror::Error)]
enum AskOneError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("{addr}")]
    Ask {
        addr: String,
        #[source]
        source: cluster::AskError,
    },
}

impl AskOneError {
    fn is_final(&self) -> bool {
        matches!(self, Self::Connect(ConnectError::Fingerprint { .. }))
    }

    /// Nobody is there, or not for long: a manager may be starting, or its machine.
    fn is_silence(&self) -> bool {
        use ConnectError::{Closed, Timeout, Unreachable};
        matches!(
            self,
            Self::Ask { .. } | Self::Connect(Unreachable { .. } | Timeout { .. } | Closed { .. })
        )
    }
}

async fn ask_one(
    addr: &str,
    token: &JoinToken,
    request: &JoinRequest,
) -> Result<JoinAnswer, AskOneError> {
    let (stream, _root) = cluster::connect_to_join(addr, token.digest).await?;
    let answer = cluster::ask(stream, request, JOIN_TIMEOUT).await;
    answer.map_err(|source| AskOneError::Ask {
        addr: addr.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn what_is_to_be_joined_is_remembered_for_root_alone_until_it_is_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        assert!(Joining::remembered(&home).is_none());
        let joining = Joining {
            place: Place {
                listen: None,
                advertise: "eth0".to_owned(),
                data_path: String::new(),
            },
            remotes: vec!["192.0.2.1:2377".to_owned()],
            token: JoinToken {
                digest: [1; 32],
                secret: [2; 16],
            },
            availability: Availability::Pause,
        };
        joining.remember(&home).unwrap();
        let mode = std::fs::metadata(path(&home)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let known = Joining::remembered(&home).unwrap();
        assert_eq!(known.token, joining.token);
        assert_eq!(
            (known.place, known.remotes, known.availability),
            (joining.place, joining.remotes, joining.availability)
        );
        Joining::forget(&home).unwrap();
        Joining::forget(&home).unwrap();
        assert!(Joining::remembered(&home).is_none());
    }
}
