//! A socket that is connected to the client's SSH agent, for `RUN --mount=type=ssh` and for git.

use std::{
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd as _,
        unix::fs::{PermissionsExt, chown},
    },
    path::Path,
    sync::Arc,
};

use futures_util::future::BoxFuture;
use tokio::{
    net::{UnixListener, UnixStream},
    task::JoinSet,
};

use crate::client::Credentials;

/// The agent that `--ssh default` names.
pub(crate) const DEFAULT: &str = "default";
pub(crate) const VARIABLE: &str = "SSH_AUTH_SOCK";
pub(crate) const SOCKET_MODE: u32 = 0o600;

/// Connects a program to an SSH agent of the client, until either side closes.
pub(crate) type Agent = Arc<dyn Fn(UnixStream) -> BoxFuture<'static, ()> + Send + Sync>;

/// Returns the client's agent `id`.
pub(crate) fn forwarded(credentials: &Arc<dyn Credentials>, id: &str) -> Agent {
    let (credentials, id) = (credentials.clone(), id.to_owned());
    Arc::new(move |program| credentials.forward_agent(&id, program))
}

/// Creates `directory` with a socket named [`DEFAULT`].
pub(crate) fn listen(
    directory: &Path,
    mode: u32,
    owner: Option<(u32, u32)>,
) -> io::Result<UnixListener> {
    fs::create_dir(directory)?;
    let opened = File::open(directory)?;
    // The real path may exceed the length limit for sockets (unix(7)).
    let short = format!("/proc/self/fd/{}/{DEFAULT}", opened.as_raw_fd());
    let listener = UnixListener::bind(&short)?;
    fs::set_permissions(&short, Permissions::from_mode(mode))?;
    let (uid, gid) = owner.unzip();
    chown(&short, uid, gid)?;
    Ok(listener)
}

/// Connects each client of the socket to the agent, until the returned set is dropped.
pub(crate) fn serve(listener: UnixListener, agent: Agent) -> JoinSet<()> {
    let mut serving = JoinSet::new();
    serving.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((program, _)) = listener.accept().await {
            connections.spawn(agent(program));
            while connections.try_join_next().is_some() {}
        }
    });
    serving
}
