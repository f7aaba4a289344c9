//! The daemon's defaults that a container stores at creation, so that `inspect` shows them.

use shoal_api_types::convert::signed;
use shoal_engine::{blueprint::Explicit, defaults::Defaults};

use crate::wire;

/// Fills the fields that the request leaves unset.
pub(crate) fn fill_defaults(host: &mut wire::HostConfig, defaults: &Defaults) {
    if host.shm_size == 0 {
        host.shm_size = signed(defaults.shm_bytes);
    }
    if host.ipc_mode.is_empty() && defaults.shareable_ipc {
        "shareable".clone_into(&mut host.ipc_mode);
    }
    if host.cgroupns_mode.is_empty() && defaults.host_cgroupns {
        "host".clone_into(&mut host.cgroupns_mode);
    }
}

/// Returns the security options that the request sets, whatever their values.
pub(super) fn explicit(host: &wire::HostConfig) -> Explicit {
    let is_set = |key| {
        let mut options = host.security_opt.iter().flatten();
        options.any(|option| option.split(['=', ':']).next() == Some(key))
    };
    Explicit {
        seccomp: is_set("seccomp"),
        no_new_privileges: is_set("no-new-privileges"),
    }
}
