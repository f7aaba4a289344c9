//! The messages between members, in this crate's own stable format (see `stored`).

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::{
    raft::{Entry, LogId, TypeConfig, Vote},
    seal::FileKey,
    stored::{Ballot, Item, Point, SnapshotHead},
};

/// A request with its sender and recipient.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    pub(crate) from: u64,
    /// The intended recipient. Any other member rejects the request.
    pub(crate) to: u64,
    /// The sender's group. A member of another group rejects the request. This keeps the old members out of a group that
    /// was forced from a single member, regardless of their term.
    pub(crate) group: u64,
    pub(crate) request: Request,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Request {
    Append(Append),
    Vote(VoteAsk),
    PreVote(VoteAsk),
    Transfer(Transfer),
    /// The snapshot itself follows, `bytes` long.
    Snapshot {
        vote: Ballot,
        head: SnapshotHead,
        bytes: u64,
        /// The key that encrypts the snapshot's records.
        key: FileKey,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) vote: Ballot,
    previous: Option<Point>,
    items: Vec<Item>,
    committed: Option<Point>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VoteAsk {
    vote: Ballot,
    last: Option<Point>,
    /// Whether the recipient should ignore its leader's lease.
    pub(crate) transfer: bool,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Transfer {
    from: Ballot,
    to: u64,
    last: Option<Point>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    Append(AppendAnswer),
    Vote(VoteAnswer),
    Transfer(TransferAnswer),
    /// The vote of the member that received the snapshot.
    Snapshot(Ballot),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum AppendAnswer {
    Success,
    PartialSuccess(Option<Point>),
    Conflict,
    HigherVote(Ballot),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct VoteAnswer {
    vote: Ballot,
    granted: bool,
    last: Option<Point>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TransferAnswer {
    Accepted,
    VoteChanged {
        expected: Ballot,
        actual: Ballot,
    },
    LogNotFlushed {
        expected: Option<Point>,
        actual: Option<Point>,
    },
}

impl From<AppendEntriesRequest<TypeConfig>> for Append {
    fn from(rpc: AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: (&rpc.vote).into(),
            previous: rpc.prev_log_id.map(Into::into),
            items: rpc.entries.into_iter().map(Item::from).collect(),
            committed: rpc.leader_commit.map(Into::into),
        }
    }
}

impl From<Append> for AppendEntriesRequest<TypeConfig> {
    fn from(append: Append) -> Self {
        Self {
            vote: append.vote.into(),
            prev_log_id: append.previous.map(Into::into),
            entries: append.items.into_iter().map(Entry::from).collect(),
            leader_commit: append.committed.map(Into::into),
        }
    }
}

impl From<AppendResult<TypeConfig>> for AppendAnswer {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_last) => Self::Success,
            // The message has no room for a hint, so the leader bisects to find the matching entry.
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote((&vote).into()),
        }
    }
}

impl AppendAnswer {
    /// Converts the response to a request with the entries after `previous`, up to `last`.
    ///
    /// Returns `None` for a conflict at the start of the log, which no correct member reports.
    pub(super) fn into_result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(last) => Ok(last.map(Into::into)),
            Self::Conflict => Err(AppendError::Conflict {
                log_id: previous?,
                hint: None,
            }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        })
    }
}

impl From<VoteRequest<TypeConfig>> for VoteAsk {
    fn from(ask: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: (&ask.vote).into(),
            last: ask.last_log_id.map(Into::into),
            transfer: ask.leadership_transfer_from.is_some(),
        }
    }
}

impl VoteAsk {
    /// Converts the request for a member whose own vote is `current`.
    ///
    /// openraft ignores a leader's lease only if a transfer names that leader's vote. The released
    /// message has only a flag, which refers to the leader that the recipient follows.
    pub(crate) fn into_request(self, current: Vote) -> VoteRequest<TypeConfig> {
        VoteRequest {
            vote: self.vote.into(),
            last_log_id: self.last.map(Into::into),
            leadership_transfer_from: self.transfer.then_some(current),
        }
    }
}

impl From<VoteResponse<TypeConfig>> for VoteAnswer {
    fn from(answer: VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: (&answer.vote).into(),
            granted: answer.vote_granted,
            last: answer.last_log_id.map(Into::into),
        }
    }
}

impl From<VoteAnswer> for VoteResponse<TypeConfig> {
    fn from(answer: VoteAnswer) -> Self {
        Self {
            vote: answer.vote.into(),
            vote_granted: answer.granted,
            last_log_id: answer.last.map(Into::into),
        }
    }
}

impl From<&TransferLeaderRequest<TypeConfig>> for Transfer {
    fn from(request: &TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: request.from_leader().into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(Into::into),
        }
    }
}

impl From<Transfer> for TransferLeaderRequest<TypeConfig> {
    fn from(transfer: Transfer) -> Self {
        let last = transfer.last.map(Into::into);
        Self::new(transfer.from.into(), transfer.to, last)
    }
}

impl From<TransferLeaderResponse<TypeConfig>> for TransferAnswer {
    fn from(answer: TransferLeaderResponse<TypeConfig>) -> Self {
        match answer {
            Ok(()) => Self::Accepted,
            Err(TransferLeaderError::VoteChanged { expected, actual }) => Self::VoteChanged {
                expected: (&expected).into(),
                actual: (&actual).into(),
            },
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => Self::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        }
    }
}

impl From<TransferAnswer> for TransferLeaderResponse<TypeConfig> {
    fn from(answer: TransferAnswer) -> Self {
        match answer {
            TransferAnswer::Accepted => Ok(()),
            TransferAnswer::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                })
            }
            TransferAnswer::LogNotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(Into::into),
                    actual: actual.map(Into::into),
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_transport::codec;

    use super::*;
    use crate::stored::Body;

    #[test]
    fn the_encoding_of_raft_messages_does_not_change() {
        let vote = Ballot {
            term: 2,
            candidate: 1,
            committed: true,
        };
        let at = |index| Point {
            term: 2,
            leader: 1,
            index,
        };
        let envelope = Envelope {
            from: 1,
            to: 3,
            group: 9,
            request: Request::Append(Append {
                vote,
                previous: Some(at(4)),
                items: vec![Item {
                    at: at(5),
                    body: Body::Blank,
                }],
                committed: None,
            }),
        };
        let golden = [6, 1, 3, 9, 0, 2, 1, 1, 1, 2, 1, 4, 1, 2, 1, 5, 0, 0];
        assert_eq!(codec::encode(&envelope).expect("encodes"), golden);
        let decoded: Envelope = codec::decode(&golden).expect("decodes");
        assert_eq!(decoded, envelope);

        let response = Response::Vote(VoteAnswer {
            vote,
            granted: true,
            last: None,
        });
        let golden = [6, 1, 2, 1, 1, 1, 0];
        assert_eq!(codec::encode(&response).expect("encodes"), golden);
    }

    #[test]
    fn a_vote_request_from_an_older_version_is_decoded_correctly() {
        let leader = Vote::new_committed(2, 1);
        for (flag, expected) in [(0, None), (1, Some(leader))] {
            let released = [1, 3, 2, 0, 0, flag];
            let ask: VoteAsk = codec::decode(&released).expect("decodes");

            let request = ask.into_request(leader);

            assert_eq!(request.vote, Vote::new(3, 2));
            assert_eq!(request.leadership_transfer_from, expected);
            let encoded = codec::encode(&VoteAsk::from(request));
            assert_eq!(encoded.expect("encodes")[1..], released[1..]);
        }
    }

    #[test]
    fn the_leader_rejects_a_conflict_reported_at_an_impossible_log_position() {
        assert_eq!(AppendAnswer::Conflict.into_result(None, None), None);
    }
}
