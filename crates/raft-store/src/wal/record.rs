//! The record types of the log.

use serde::{Deserialize, Serialize};

use crate::stored::{Ballot, Point};

/// One record. Generic so that an entry can be written from behind a reference.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Record<I> {
    /// The first record of every segment, and of every new run of the writer.
    Head(Head),
    Item(I),
    Vote(Ballot),
    /// Deletes the entries after this index, or all entries if it is `None`.
    TruncateAfter(Option<u64>),
    /// Entries up to and with this one are in a snapshot.
    Purged(Point),
    Committed(Point),
    /// The member's group from this record on.
    Group(u64),
    /// The entry that makes this member the only one of a new group, with its vote and group number. A single record
    /// makes the change atomic.
    Alone {
        group: u64,
        vote: Ballot,
        item: I,
    },
}

/// The first record of a segment. It repeats the state from earlier segments, which may have been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The ID of the member that owns the log.
    pub(super) member: u64,
    /// The number of bytes used in the previous segment.
    pub(super) previous_end: Option<u64>,
    pub(super) marks: Marks,
}

/// The log's state besides its entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Marks {
    pub(crate) vote: Option<Ballot>,
    pub(crate) purged: Option<Point>,
    /// A lower bound for the commit index, because it is written only together with other records.
    pub(crate) committed: Option<Point>,
    /// This member's group. Messages from other groups are rejected.
    pub(crate) group: Option<u64>,
}

#[cfg(test)]
mod tests {
    use shoal_transport::codec;

    use super::*;
    use crate::stored::{Body, Item};

    #[test]
    fn the_binary_encoding_of_each_raft_log_record_does_not_change() {
        let at = Point {
            term: 2,
            leader: 1,
            index: 9,
        };
        let vote = Ballot {
            term: 2,
            candidate: 1,
            committed: true,
        };
        let marks = Marks {
            vote: Some(vote),
            purged: None,
            committed: Some(at),
            group: Some(7),
        };
        let head = Head {
            member: 1,
            previous_end: Some(64),
            marks,
        };
        let item = Item {
            at,
            body: Body::Blank,
        };
        let alone = Record::Alone {
            group: 8,
            vote,
            item: item.clone(),
        };
        let golden: [(Record<Item>, &[u8]); 8] = [
            (
                Record::Head(head),
                &[1, 0, 1, 1, 64, 1, 2, 1, 1, 0, 1, 2, 1, 9, 1, 7],
            ),
            (Record::Item(item), &[1, 1, 2, 1, 9, 0]),
            (Record::Vote(vote), &[1, 2, 2, 1, 1]),
            (Record::TruncateAfter(Some(9)), &[1, 3, 1, 9]),
            (Record::Purged(at), &[1, 4, 2, 1, 9]),
            (Record::Committed(at), &[1, 5, 2, 1, 9]),
            (Record::Group(7), &[1, 6, 7]),
            (alone, &[1, 7, 8, 2, 1, 1, 2, 1, 9, 0]),
        ];
        for (record, bytes) in golden {
            assert_eq!(codec::encode(&record).expect("encodes")[1..], bytes[1..]);
            let decoded: Record<Item> = codec::decode(bytes).expect("decodes");
            assert_eq!(decoded, record);
        }
    }
}
