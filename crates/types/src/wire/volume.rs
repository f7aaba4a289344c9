//! The streams that move a volume between nodes.
//!
//! Workers do not listen, so the leader opens a stream to each of the two nodes and relays frames between them. A frame is a
//! [`VolumeFrame`] header and a payload. Each node ends its side with `Done` or `Failed`, and the leader then closes both.

use serde::{Deserialize, Serialize};

use crate::object::FirstUse;

/// The leader's request about one of a node's volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRequest {
    pub name: String,
    /// The epoch of the node's copy. For `Receive`, the epoch that the copy gets.
    pub epoch: u64,
    pub action: VolumeAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeAction {
    /// Sends the blocks that the receiver lacks. The final pass fails if the volume is in use.
    Send { is_final: bool, first_use: FirstUse },
    /// Updates a staged copy, which becomes the volume after the final pass.
    Receive {
        is_final: bool,
        /// The lowest epoch of an earlier copy that the new copy may replace.
        first_epoch: u64,
    },
    /// Deletes a redundant copy.
    Discard,
}

/// The image of a task that will follow its volume to the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageFetch {
    pub image: String,
    pub registry_auth: Option<String>,
    pub is_cluster_image: bool,
}

/// The type of a frame on a volume stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeFrame {
    /// Data for the other node.
    Data = 0,
    /// The request has succeeded.
    Done = 1,
    /// The request has failed. The payload is the error message.
    Failed = 2,
}

impl VolumeFrame {
    /// The maximum length of a payload.
    pub const LIMIT: usize = 1 << 20;

    /// Encodes the type and the payload's length. Returns `None` if the payload is too long.
    pub fn header(self, length: usize) -> Option<u32> {
        let encoded = u32::try_from(length).ok()?;
        (length <= Self::LIMIT).then_some(((self as u32) << 24) | encoded)
    }

    /// Decodes a header into the type and the payload's length. Returns `None` if either is invalid.
    pub fn parse(header: u32) -> Option<(Self, usize)> {
        let kinds = [Self::Data, Self::Done, Self::Failed];
        let kind = kinds
            .into_iter()
            .find(|kind| *kind as u32 == header >> 24)?;
        let length = usize::try_from(header & 0x00ff_ffff).ok()?;
        (length <= Self::LIMIT).then_some((kind, length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_up_to_the_limit() {
        let header = VolumeFrame::Failed.header(VolumeFrame::LIMIT).unwrap();
        assert_eq!(
            VolumeFrame::parse(header),
            Some((VolumeFrame::Failed, VolumeFrame::LIMIT))
        );
        assert_eq!(VolumeFrame::parse(header + 1), None);
        assert_eq!(VolumeFrame::parse(3 << 24), None);
        assert_eq!(VolumeFrame::Data.header(VolumeFrame::LIMIT + 1), None);
    }
}
