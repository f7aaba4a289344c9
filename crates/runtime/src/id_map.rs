//! The mapping between the user and group IDs of a container and those of the host.

use std::io;
use std::marker::PhantomData;

use rustix::process::{getegid, geteuid};
use serde::{Deserialize, Serialize};

use crate::sys::process;

/// The ID that the kernel shows for an owner that has no mapping.
const OVERFLOW_ID: u32 = 65534;

/// The host's users and groups that a container's user namespace maps to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    pub users: IdRanges,
    pub groups: IdRanges,
}

/// Ranges of host IDs, each with its first ID and length. The container's IDs count through them from 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRanges(Vec<(u32, u32)>);

/// The reason why ranges of host IDs cannot be mapped.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRanges {
    #[error("expected 1 to {max} ranges", max = IdRanges::MAX)]
    Count,
    #[error("the range {0}:{1} is empty, includes ID 0, or ends beyond the highest ID")]
    Bounds(u32, u32),
    #[error("the range {0}:{1} overlaps another")]
    Overlap(u32, u32),
}

/// An ID of the container that has no host ID.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the ID {id} is outside the container's user namespace, which has the IDs 0 to {last}")]
pub struct UnmappedId {
    id: u32,
    last: u32,
}

impl From<UnmappedId> for io::Error {
    fn from(error: UnmappedId) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

impl IdRanges {
    /// The kernel accepts one page of text, and this many lines always fit.
    const MAX: usize = 100;

    /// Validates ranges. As in Docker, the container's root maps to the lowest host ID.
    pub fn new(mut ranges: Vec<(u32, u32)>) -> Result<Self, InvalidRanges> {
        if ranges.is_empty() || ranges.len() > Self::MAX {
            return Err(InvalidRanges::Count);
        }
        ranges.sort_unstable();
        let mut previous_end = 0;
        for &(first, length) in &ranges {
            let Some(end) = first
                .checked_add(length)
                .filter(|_| first > 0 && length > 0)
            else {
                return Err(InvalidRanges::Bounds(first, length));
            };
            if first < previous_end {
                return Err(InvalidRanges::Overlap(first, length));
            }
            previous_end = end;
        }
        Ok(Self(ranges))
    }

    /// Returns the first container ID, the first host ID and the length of each range.
    pub fn extents(&self) -> impl Iterator<Item = (u32, u32, u32)> {
        self.0.iter().scan(0, |next: &mut u32, &(host, length)| {
            let container = *next;
            *next += length;
            Some((container, host, length))
        })
    }

    /// Returns the host ID of the container's root.
    pub fn root(&self) -> u32 {
        self.host_id(0).unwrap_or(OVERFLOW_ID)
    }

    /// Converts an ID of the container to the host's.
    pub fn host_id(&self, id: u32) -> Result<u32, UnmappedId> {
        let mut last = 0;
        for (container, host, length) in self.extents() {
            if id - container < length {
                return Ok(host + (id - container));
            }
            last = container + length - 1;
        }
        Err(UnmappedId { id, last })
    }

    /// Converts an ID of the host to the one that the container sees.
    pub fn container_id(&self, id: u32) -> u32 {
        let found = self.extents().find_map(|(container, host, length)| {
            let offset = id.checked_sub(host).filter(|offset| *offset < length)?;
            Some(container + offset)
        });
        found.unwrap_or(OVERFLOW_ID)
    }

    /// Formats the ranges for `/proc/PID/uid_map` (user_namespaces(7)).
    pub(crate) fn lines(&self) -> String {
        let line =
            |(container, host, length): (u32, u32, u32)| format!("{container} {host} {length}");
        self.extents().map(line).collect::<Vec<_>>().join("\n")
    }
}

impl IdMap {
    /// Makes the container's root the owner of the files that this thread creates, until the guard is dropped. The thread keeps
    /// its capabilities. The host's root has no ID on an idmapped mount, so it cannot create files there.
    pub fn create_files_as_root(&self) -> io::Result<FileOwnerGuard> {
        let guard = FileOwnerGuard(PhantomData);
        process::set_file_owner(self.users.root(), self.groups.root())?;
        Ok(guard)
    }
}

/// Restores the owner of the files that a thread creates. It cannot be sent to another thread.
#[must_use]
pub struct FileOwnerGuard(PhantomData<*const ()>);

impl Drop for FileOwnerGuard {
    fn drop(&mut self) {
        // A thread may always return to its effective IDs.
        let _ = process::set_file_owner(geteuid().as_raw(), getegid().as_raw());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_uids_map_to_host_uids_across_multiple_ranges() {
        let ranges = IdRanges::new(vec![(5000, 10), (1000, 3)]).unwrap();
        assert_eq!(ranges.lines(), "0 1000 3\n3 5000 10");
        assert_eq!(ranges.root(), 1000);
        assert_eq!(ranges.host_id(3), Ok(5000));
        for id in 0..13 {
            assert_eq!(ranges.container_id(ranges.host_id(id).unwrap()), id);
        }
        assert_eq!(ranges.host_id(13), Err(UnmappedId { id: 13, last: 12 }));
        for id in [0, 999, 1003, 5010, u32::MAX] {
            assert_eq!(ranges.container_id(id), OVERFLOW_ID);
        }
    }

    #[test]
    fn invalid_id_ranges_are_refused() {
        for (ranges, expected) in [
            (vec![], InvalidRanges::Count),
            (vec![(0, 10)], InvalidRanges::Bounds(0, 10)),
            (vec![(10, 0)], InvalidRanges::Bounds(10, 0)),
            (vec![(u32::MAX, 1)], InvalidRanges::Bounds(u32::MAX, 1)),
            (vec![(10, 5), (14, 5)], InvalidRanges::Overlap(14, 5)),
        ] {
            assert_eq!(IdRanges::new(ranges), Err(expected));
        }
    }
}
