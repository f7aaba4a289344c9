//! The messages of a transfer, encoded as JSON. Names and paths are bytes, because they need not be UTF-8.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shoal_image::Digest;

use super::error::TransferError;

/// The unit in which files are compared and sent.
pub(super) const BLOCK_SIZE: u64 = 1 << 20;
/// The maximum nesting of directories.
pub(super) const DEPTH_LIMIT: usize = 256;
/// The maximum memory for an inventory, a baseline or a list of paths.
const MEMORY_LIMIT: usize = 1 << 30;
/// The approximate memory for a file or block in one of those, without the path.
const ENTRY_SIZE: usize = 128;

/// Limits the memory of a collection that grows with the tree.
#[derive(Default)]
pub(super) struct Budget(usize);

impl Budget {
    pub(super) fn add_entry(&mut self, path: &[u8]) -> Result<(), TransferError> {
        self.0 += ENTRY_SIZE + path.len();
        if self.0 > MEMORY_LIMIT {
            return Err(TransferError::Limit {
                limit: MEMORY_LIMIT,
                unit: "bytes of paths and digests",
            });
        }
        Ok(())
    }
}

/// From the receiver: the blocks that it already has.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Inventory {
    /// Selects the file of the following blocks, by its path from the root.
    File(Vec<u8>),
    Block {
        offset: u64,
        digest: Digest,
    },
    End,
    /// Precedes the inventory if the receiver has the result of this live pass. The sender answers
    /// whether it builds on that pass. If so, it lists the files whose inventory it needs, each as
    /// an optional path, up to `None`.
    Holds(u64),
    /// Precedes the inventory of a live pass if the receiver uses the key that the sender offered.
    Keyed,
}

/// From the sender: its tree, depth first.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Update {
    /// Enters a subdirectory of the current directory.
    Enter {
        name: Vec<u8>,
    },
    /// Completes the current directory. Leaving the root ends the pass.
    Leave(Attributes),
    /// Opens a regular file. Its blocks follow, up to `Close`.
    File {
        name: Vec<u8>,
        size: u64,
        is_sparse: bool,
    },
    /// The next frame holds the block's bytes. The digest is omitted if the final pass compares the block again.
    Block {
        offset: u64,
        digest: Option<Digest>,
    },
    /// The receiver already has a block. This shows the leader that the pass is making progress.
    Unchanged,
    Close(Attributes),
    /// Another name for the entry at `original`, a path from the root.
    HardLink {
        name: Vec<u8>,
        original: Vec<u8>,
    },
    Symlink {
        name: Vec<u8>,
        target: Vec<u8>,
        attributes: Attributes,
    },
    /// Deletes an entry. A pass that covers only changes keeps the entries that it does not mention.
    Remove {
        name: Vec<u8>,
    },
    /// A FIFO, socket or device.
    Special {
        name: Vec<u8>,
        device: u64,
        attributes: Attributes,
    },
}

/// The metadata of an inode.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attributes {
    /// The file type and the permissions, as in `st_mode`.
    pub(super) mode: u32,
    pub(super) uid: u32,
    pub(super) gid: u32,
    /// Seconds and nanoseconds.
    pub(super) accessed: (i64, i64),
    pub(super) modified: (i64, i64),
    /// The names and values of the extended attributes, which include ACLs.
    pub(super) extended: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The digests of a file's blocks, by offset.
pub(super) type Digests = BTreeMap<u64, Digest>;
