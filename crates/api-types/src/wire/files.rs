//! The files of containers (moby `api/types/container`).

use super::{common::object, time::Time};

object! {
    /// Information about a file, sent in the `X-Docker-Container-Path-Stat` header.
    PathStat {
        name: String = "name";
        size: i64 = "size";
        /// Go's `os.FileMode`.
        mode: u32 = "mode";
        mtime: Time = "mtime";
        link_target: String = "linkTarget";
    }

    /// An item of `GET /containers/{id}/changes`.
    FilesystemChange {
        path: String = "Path";
        /// 0: changed, 1: added, 2: deleted.
        kind: u8 = "Kind";
    }

    Committed {
        id: String = "Id";
    }
}
