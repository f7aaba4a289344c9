//! Requests this node's admission from the managers of an existing swarm.
//!
//! If no manager answers, the join request is saved until it completes or is cancelled. This allows a machine to boot before
//! its managers.

use std::{path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};
use shoal_transport::{
    cluster::{self, ConnectError},
    identity::NodeKey,
    token::JoinToken,
};
use shoal_types::{
    NodeId,
    nat::{Reach, is_private},
    object::NodeDescription,
    spec::Availability,
    text::error_chain,
    wire::{Accepted, JoinAnswer, JoinRequest, ManagerPeer},
};
use tokio::time::{self, Instant};
use tracing::warn;

use super::error::JoinError;
use crate::{
    advertise::Addresses,
    directories::{self, Directories, DirectoryError},
};

/// The timeout for one request to a manager.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long requests are repeated while the swarm has no leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long requests are repeated while no manager answers.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(300);
const MAX_REDIRECTS: u32 = 8;

/// The arguments of `swarm join`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct JoinParams {
    #[serde(rename = "place")]
    pub(crate) addresses: Addresses,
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

/// The leader's acceptance of this node.
pub(super) struct Admission {
    pub(super) node: NodeId,
    pub(super) key: NodeKey,
    pub(super) accepted: Accepted,
}

impl JoinParams {
    /// Saves the parameters durably. The file is private, because it holds the join token.
    pub(super) fn save(&self, dirs: &Directories) -> Result<(), DirectoryError> {
        directories::write_atomically(&path(dirs), self)
    }

    pub(super) fn load(dirs: &Directories) -> Option<Self> {
        let path = path(dirs);
        let params = serde_json::from_slice(&std::fs::read(&path).ok()?);
        if let Err(error) = &params {
            warn!(path = %path.display(), %error, "failed to read the saved join request; run \"swarm join\" again");
        }
        params.ok()
    }

    pub(super) fn erase(dirs: &Directories) -> Result<(), DirectoryError> {
        directories::remove_file(&path(dirs))
    }

    /// Asks each manager in turn, following redirects, until the leader answers or a timeout expires. Changes nothing on
    /// this node, and is cancel-safe.
    pub(super) async fn request_admission(
        &self,
        description: NodeDescription,
    ) -> Result<Admission, JoinError> {
        let remotes = self.remotes.iter().map(String::as_str);
        let (_advertised, data_addr) = self.addresses.resolve(remotes)?;
        let started = Instant::now();
        loop {
            // Use a new node ID for each attempt, because a leader may have accepted the previous ID and died before it
            // answered.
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
                now: shoal_engine::clock::now(),
            };
            match self.ask_each(&request).await {
                Ok(accepted) => {
                    return Ok(Admission {
                        node,
                        key,
                        accepted,
                    });
                }
                Err((_, retry_for)) if started.elapsed() < retry_for => time::sleep(RETRY).await,
                Err((error, _)) => return Err(error),
            }
        }
    }

    /// Asks each manager once. On failure, it also returns how long the caller should keep retrying.
    async fn ask_each(&self, request: &JoinRequest) -> Result<Accepted, (JoinError, Duration)> {
        let refused = |reason| (JoinError::Refused(reason), Duration::ZERO);
        let mut failures = Vec::new();
        let mut queue: Vec<String> = self.remotes.iter().rev().cloned().collect();
        let mut redirects = 0;
        let (mut leaderless, mut answered) = (false, false);
        while let Some(addr) = queue.pop() {
            match ask_one(&addr, self, request).await {
                Ok(JoinAnswer::Accepted(accepted)) => return Ok(*accepted),
                Ok(JoinAnswer::Refused { reason }) => return Err(refused(reason)),
                Ok(JoinAnswer::Elsewhere { leader }) => {
                    redirects += 1;
                    match leader {
                        Some(ManagerPeer { addr: leader, .. }) if redirects < MAX_REDIRECTS => {
                            queue.push(leader);
                        }
                        _ => {
                            leaderless = true;
                            failures.push(format!("{addr}: the swarm has no leader at the moment"));
                        }
                    }
                }
                // A token for another swarm fails with every manager.
                Err(error @ AskOneError::Connect(ConnectError::Fingerprint { .. })) => {
                    return Err(refused(error_chain(&error)));
                }
                Err(error) => {
                    answered |= !error.is_transient();
                    failures.push(error_chain(&error));
                }
            }
        }
        let failures = failures.join("; ");
        Err(if leaderless {
            // An election normally ends within seconds.
            (JoinError::Unreachable(failures), ELECTION_TIMEOUT)
        } else if answered {
            (JoinError::Failed(failures), Duration::ZERO)
        } else {
            (JoinError::Unreachable(failures), UNREACHABLE_TIMEOUT)
        })
    }
}

fn path(dirs: &Directories) -> PathBuf {
    dirs.data.join("joining.json")
}

#[derive(Debug, thiserror::Error)]
pub(super) enum AskOneError {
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
    /// Whether the manager or its machine may still be starting.
    fn is_transient(&self) -> bool {
        use ConnectError::{Closed, Timeout, Unreachable};
        matches!(
            self,
            Self::Ask { .. } | Self::Connect(Unreachable { .. } | Timeout { .. } | Closed { .. })
        )
    }
}

async fn ask_one(
    addr: &str,
    params: &JoinParams,
    request: &JoinRequest,
) -> Result<JoinAnswer, AskOneError> {
    let (token, mut request) = (&params.token, request.clone());
    if let Some(local) = request.description.data_addr {
        let reach = Box::pin(super::nat::check(addr, token, local)).await?;
        // A private gateway may route as well. With the flag, the user states that it does.
        let is_routed = |outside| is_private(outside) && !params.addresses.data_path.is_empty();
        request.description.extensions.joins_behind_nat =
            matches!(reach, Reach::BehindNat(outside) if !is_routed(outside));
    }

    let (stream, _root) = cluster::connect_to_join(addr, token.digest).await?;
    let answer = cluster::ask(stream, &request, REQUEST_TIMEOUT).await;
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
    fn a_pending_join_is_saved_privately_until_it_is_erased() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = Directories::open(&dir.path().join("d"), &dir.path().join("e")).unwrap();
        assert!(JoinParams::load(&dirs).is_none());
        let joining = JoinParams {
            addresses: Addresses {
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
        joining.save(&dirs).unwrap();
        let mode = std::fs::metadata(path(&dirs)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let known = JoinParams::load(&dirs).unwrap();
        assert_eq!(known.token, joining.token);
        assert_eq!(
            (known.addresses, known.remotes, known.availability),
            (joining.addresses, joining.remotes, joining.availability)
        );
        JoinParams::erase(&dirs).unwrap();
        JoinParams::erase(&dirs).unwrap();
        assert!(JoinParams::load(&dirs).is_none());
    }
}
