//! Hints that explain how to fix the mistake that an error reports.

use shoal_api_types::{
    client::{ClientError, Endpoint},
    wire::ErrorCode,
};

use crate::platform;

pub const EXTRA_HOST: &str = "\nWrite NAME=ADDRESS";

pub const REFERENCE: &str = "\nWrite [REGISTRY/]NAME[:TAG] with a lowercase name and without http://; a digest is @sha256: and 64 hex digits";

pub const SECURITY_OPTION: &str =
    "\nFor example: no-new-privileges, seccomp=FILE or apparmor=PROFILE";

pub const ULIMIT: &str = "\nFor example: nofile=1024:4096. See getrlimit(2) for the names";

/// Returns the text to append to an error with this code; empty if there is no hint.
pub fn for_code(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::AbsoluteVolumeName => "\nTo mount a directory of the node, use type=bind",
        ErrorCode::AdvertiseAddressRequired => " - specify one with --advertise-addr",
        ErrorCode::InvalidCapability => "\nUse a name from capabilities(7), such as NET_ADMIN",
        ErrorCode::InvalidExtraHost => EXTRA_HOST,
        ErrorCode::InvalidJoinToken => {
            "\nTo print the current token, run on a manager: shoal swarm join-token worker"
        }
        ErrorCode::InvalidLogDriver => "\nshoal info lists the drivers, under Plugins",
        ErrorCode::InvalidReference => REFERENCE,
        ErrorCode::InvalidSecurityOption => SECURITY_OPTION,
        ErrorCode::InvalidSignal => "\nUse a number, or a name such as TERM, HUP or KILL",
        ErrorCode::InvalidSubnetSize => {
            "\n--default-addr-pool-mask-length sets the size of each subnet"
        }
        ErrorCode::InvalidUlimit => ULIMIT,
        ErrorCode::ListenAddressInUse => {
            "\nStop the process that uses the port (see ss -ltnp), or choose another port with --listen-addr"
        }
        _ => "",
    }
}

/// Returns the text to append to a failed HTTP exchange.
pub fn for_transport(error: &ClientError) -> &'static str {
    match error {
        ClientError::Transport { source, .. } if source.is_parse() => {
            "\nThat port does not serve the API; port 2377 is only for traffic between nodes. If the daemon uses TLS, set SHOAL_TOKEN to an access token, or add --tlsverify"
        }
        ClientError::Unreachable { endpoint, .. }
            if !cfg!(target_os = "linux") && !matches!(endpoint, Endpoint::Token(..)) =>
        {
            "\nThe daemon runs only on Linux. Select a server with --host ssh://USER@HOST, or set one up with: shoal node add USER@HOST"
        }
        // This completes the command at the end of the message.
        ClientError::Unreachable {
            endpoint: Endpoint::Unix(path),
            ..
        } if platform::rootless_exec_root().is_some_and(|root| path.starts_with(root)) => {
            " --rootless"
        }

        _ => "",
    }
}
