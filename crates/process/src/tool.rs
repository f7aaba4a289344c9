//! Runs a program of the host without privileges, and no longer than its caller needs it.

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::process::Stdio;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, umask};
use tokio::process::Command;

use crate::confine::{drop_privileges, set_limits};

/// `nobody`, because ssh refuses a user without an account.
pub const TOOL_USER: u32 = 65534;

/// Other processes of `nobody` cannot inspect a process with another group (ptrace(2)).
pub const TOOL_GROUP: u32 = 65528;

/// Runs its arguments, and kills its process group when standard input ends. Unlike a parent's
/// death signal, that also reaches the program's children.
const GUARD: &str = r#"exec 3<&0 </dev/null
{ read -r _ <&3; kill -KILL 0; } >/dev/null 2>&1 &
"$@" 3<&-
status=$?
kill -KILL $!
wait 2>/dev/null
exit $status"#;

/// Returns a command for `program`, which ends with all its children when its standard input is
/// closed. It works in `directory`, even if it may not search the parents.
///
/// Each of `mounts` is a directory, and the path at which only this program sees it.
pub fn tool(program: &str, directory: &Path, mounts: &[(&Path, &Path)]) -> io::Result<Command> {
    let text = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let directory = text(directory)?;
    let mounts = mounts
        .iter()
        .map(|(source, target)| Ok((text(source)?, text(target)?)));
    let mounts: Vec<_> = mounts.collect::<io::Result<_>>()?;

    let enter = move || {
        let none = None::<&str>;
        if !mounts.is_empty() {
            unshare(CloneFlags::CLONE_NEWNS)?;
            mount(none, c"/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)?;
        }
        for (source, target) in &mounts {
            let flags = MsFlags::MS_REC | MsFlags::MS_BIND;
            mount(
                Some(source.as_c_str()),
                target.as_c_str(),
                none,
                flags,
                none,
            )?;
        }

        nix::unistd::chdir(directory.as_c_str())?;
        nix::unistd::setsid()?;
        umask(Mode::S_IWGRP | Mode::S_IWOTH);
        set_limits()?;
        Ok(drop_privileges(TOOL_USER, TOOL_GROUP)?)
    };

    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", GUARD, "sh", program])
        .stdin(Stdio::piped());
    command
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    #[expect(unsafe_code, reason = "the standard library cannot enter a namespace")]
    // SAFETY: `enter` only makes system calls. It allocates nothing, and takes no lock.
    unsafe {
        command.pre_exec(enter);
    }
    Ok(command)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, BufReader};

    use super::*;

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_tool_has_no_privileges_and_its_children_end_with_its_input() {
        let mut command = tool("sh", Path::new("/"), &[]).unwrap();
        command.args([
            "-c",
            "(echo $(id -u; id -G) $HOME; sleep 100; echo alive) & wait",
        ]);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "65534 65528");

        drop(child);

        assert_eq!(lines.next_line().await.unwrap(), None);
    }
}
