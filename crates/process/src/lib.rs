//! Building blocks for helper processes that outlive the daemon, such as the router and the DNS resolver.
//!
//! A helper is this executable, started with a hidden first argument. Its parent calls [`spawn()`], which passes a first message
//! with file descriptors, and a listening control socket through which later daemons find the helper ([`Directory`]). The helper
//! calls [`detach`], [`inherit`] and, before it reads untrusted input, [`confine()`].

mod channel;
mod confine;
mod descriptors;
mod directory;
mod scheduling;
mod spawn;
mod tool;
mod user_namespace;

pub use self::{
    channel::{Channel, Frame, stream, unexpected},
    confine::{Hooks, Resources, confine, confine_offline},
    descriptors::{RecvFlags, SendFlags, receive_with_fds, send_with_fds},
    directory::{Directory, SocketWatch, empty_root},
    scheduling::set_time_slice,
    spawn::{
        Inherited, OWN_PROGRAM, Program, Spawned, detach, inherit, runs_this_build, runtime, spawn,
    },
    tool::{TOOL_GROUP, TOOL_USER, tool},
    user_namespace::{is_in_user_namespace, is_rootless, mapped_groups, mapped_owner},
};
