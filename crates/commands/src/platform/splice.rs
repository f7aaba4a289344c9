//! Moves bytes between pipes and a socket without copying them. Only Linux can.

use std::{
    io::{self, stdin, stdout},
    net::Shutdown,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::net::UnixStream,
    },
    path::Path,
    thread,
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::Errno,
    pipe::{SpliceFlags, fcntl_getpipe_size, fcntl_setpipe_size, splice},
};

const PIPE_SIZE: usize = 1 << 20;

/// Lets the processes at both ends of a pipe wake each other less often.
pub(crate) fn enlarge_pipe(pipe: impl AsFd) {
    // The user's limit may be reached. The pipe then keeps its size.
    let _ = fcntl_setpipe_size(pipe, PIPE_SIZE);
}

/// Connects standard input and output to a socket, until its peer closes it. Returns `None` if they
/// are not pipes or the socket is unreachable.
pub(crate) fn splice_stdio(path: &Path) -> Option<io::Result<()>> {
    fcntl_getpipe_size(stdin()).ok()?;
    fcntl_getpipe_size(stdout()).ok()?;
    let socket = UnixStream::connect(path).ok()?;
    // A splice that waits for the socket would keep the pipe locked.
    socket.set_nonblocking(true).ok()?;
    let writer = socket.try_clone().ok()?;
    enlarge_pipe(stdin());
    enlarge_pipe(stdout());

    thread::spawn(move || {
        // If the daemon has closed first, its response is still relayed.
        let _ = transfer(stdin().as_fd(), writer.as_fd());
        let _ = writer.shutdown(Shutdown::Write);
    });
    Some(transfer(socket.as_fd(), stdout().as_fd()))
}

fn transfer(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<()> {
    loop {
        match splice(from, None, to, None, PIPE_SIZE, SpliceFlags::NONBLOCK) {
            Ok(0) => return Ok(()),
            Ok(_) => {}
            Err(Errno::AGAIN | Errno::INTR) => {
                for (end, event) in [(from, PollFlags::IN), (to, PollFlags::OUT)] {
                    rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&end, event)], None))?;
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
}
