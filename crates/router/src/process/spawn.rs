//! Both sides of starting a holder or a worker.

use std::io;
use std::path::Path;

use shoal_process::{Program, Spawned, unexpected};
use tokio::net::UnixListener;
use tokio::process::Command;

use super::protocol::{Channel, Message, Sockets};

/// The first argument for which the program must call [`holder_main`](super::holder_main).
pub const HOLDER: &str = "router-holder";
/// The first argument for which the program must call [`worker_main`](super::worker_main).
pub const WORKER: &str = "router-worker";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Holder,
    Worker,
}

impl Role {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Holder => "holder",
            Self::Worker => "worker",
        }
    }
}

pub(super) async fn spawn(
    role: Role,
    directory: &Path,
    configure: impl FnOnce(&mut Command),
    sockets: &Sockets,
    table: &[u8],
) -> io::Result<Spawned<Message>> {
    let program = Program {
        argument: if role == Role::Holder { HOLDER } else { WORKER },
        directory,
        role: role.name(),
    };
    let fds = sockets.fds();
    shoal_process::spawn(program, configure, (&Message::Start, table, fds.as_slice())).await
}

/// The resources that a new process receives from its parent.
pub(super) struct Inherited {
    pub(super) parent: Channel,
    pub(super) sockets: Sockets,
    pub(super) control: UnixListener,
    pub(super) table: Vec<u8>,
}

/// Detaches the process from its parent, and creates its runtime. Call it before opening any file.
pub(super) fn detach() -> io::Result<tokio::runtime::Runtime> {
    shoal_process::detach(c"shoal-router")?;
    shoal_process::runtime()
}

pub(super) async fn inherit() -> io::Result<Inherited> {
    let inherited = shoal_process::inherit::<Message>().await?;
    let first = inherited.first;
    let sockets = Sockets::take(&mut first.fds.into_iter());
    let (Message::Start, Some(sockets)) = (first.message, sockets) else {
        return Err(unexpected());
    };
    Ok(Inherited {
        parent: inherited.parent,
        sockets,
        control: inherited.control,
        table: first.body,
    })
}
