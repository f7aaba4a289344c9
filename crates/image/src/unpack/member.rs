//! The members of a tar archive.

use std::collections::BTreeMap;

/// The type of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    File,
    HardLink,
    Symlink,
    Char,
    Block,
    Directory,
    Fifo,
}

/// A region of a sparse file that holds data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    pub offset: u64,
    pub length: u64,
}

/// One member, without its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The path as it appears in the archive. It has not been validated.
    pub path: Vec<u8>,
    pub link: Vec<u8>,
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The modification time, as seconds since the epoch and nanoseconds.
    pub mtime: (i64, u32),
    pub device: (u32, u32),
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Length of the file once unpacked, holes included.
    pub size: u64,
    /// The data regions of a sparse file. `None` if the file is not sparse.
    pub extents: Option<Vec<Extent>>,
    /// The archive has the file's holes as zeros.
    pub has_holes: bool,
}

pub(super) type PaxRecords = BTreeMap<Vec<u8>, Vec<u8>>;
