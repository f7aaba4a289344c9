//! Limits the privileges of the programs that this crate runs.

use std::io;

use rustix::{
    io::Errno,
    thread::{self, CapabilitySet},
};

/// The capabilities that create files with any owner, mode, type and extended attribute.
pub(crate) const RESTORE_FILES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::MKNOD)
    .union(CapabilitySet::SETFCAP)
    .union(CapabilitySet::SYS_ADMIN);

/// Limits the next program of this process to `kept`. It only makes system calls, so it is safe
/// between `fork` and `exec`.
pub(crate) fn keep_only(kept: CapabilitySet) -> io::Result<()> {
    let all = (0..64).map(|number| CapabilitySet::from_bits_retain(1_u64 << number));
    for capability in all.filter(|capability| !kept.contains(*capability)) {
        match thread::remove_capability_from_bounding_set(capability) {
            // The kernel has fewer than 64 capabilities.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(errno) => return Err(errno.into()),
        }
    }

    // The bounding set does not limit inherited capabilities.
    let mut sets = thread::capabilities(None)?;
    sets.inheritable = CapabilitySet::empty();
    thread::set_capabilities(None, sets)?;
    Ok(thread::set_no_new_privs(true)?)
}
