//! Lists the keys of a repository on an SFTP server, and stores its first files, with OpenSSH's `sftp`.

use std::{fmt::Write as _, io, path::Path};

use rustix::thread::CapabilitySet;
use tokio::io::AsyncReadExt as _;

use super::{DIRECTORIES, NewFile};
use crate::restic::{Restic, sandbox::find, target};

const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// Also creates the directories, because `ls` cannot tell a missing one from a failure.
/// `repository` has only characters that need no quotes.
pub(super) async fn keys(restic: &Restic, repository: &str) -> io::Result<Vec<String>> {
    let mut all: Vec<_> = Path::new(repository)
        .ancestors()
        .map(Path::to_owned)
        .collect();
    all.reverse();
    all.extend(DIRECTORIES.map(|name| Path::new(repository).join(name)));

    // The dash ignores the error for an existing directory, and the at sign hides the command.
    let mut script = String::new();
    for path in all.iter().filter(|path| path.file_name().is_some()) {
        let _ = writeln!(script, "@-mkdir {}", path.display());
    }
    let _ = writeln!(script, "@cd {repository}/keys\n@ls -1");

    let output = run(restic, script).await?;
    Ok(output.split_whitespace().map(str::to_owned).collect())
}

pub(super) async fn store(restic: &Restic, repository: &str, files: &[NewFile]) -> io::Result<()> {
    // restic fails on a partial key, so each file appears in one step.
    let mut script = format!("cd {repository}\n");
    for (index, (name, content)) in files.iter().enumerate() {
        // The files are encrypted, like the others in this directory.
        tokio::fs::write(restic.scratch.join(format!("new-{index}")), content).await?;
        let _ = writeln!(
            script,
            "put -f /scratch/new-{index} .new\n-chmod 600 .new\nrename .new {name}"
        );
    }
    run(restic, script).await.map(drop)
}

async fn run(restic: &Restic, script: String) -> io::Result<String> {
    let mut sandbox = target::sandbox(&restic.repository, true).map_err(io::Error::other)?;
    let program = find("sftp", target::SSH_PACKAGE).map_err(io::Error::other)?;
    sandbox.binds.push((program, "/sftp", false));
    sandbox
        .binds
        .push((restic.scratch.clone(), "/scratch", false));
    sandbox.files.push(("/script", script));
    let args = "-q -S /ssh -F /ssh-config -b /script backup-target";
    sandbox.args = args.split(' ').map(str::to_owned).collect();

    let root = restic.scratch.join("root");
    let mut process = sandbox.spawn("/sftp", root, CapabilitySet::empty()).await?;
    let child = &mut process.child;
    let stdout = child.stdout.take().expect("the output is piped");
    let stderr = child.stderr.take().expect("the output is piped");
    let (mut stdout, mut stderr) = (stdout.take(MAX_OUTPUT_BYTES), stderr.take(MAX_OUTPUT_BYTES));
    let (mut output, mut errors) = (String::new(), String::new());
    let (_, _, status) = tokio::try_join!(
        stdout.read_to_string(&mut output),
        stderr.read_to_string(&mut errors),
        child.wait(),
    )?;
    process.close().await;

    if status.success() {
        return Ok(output);
    }
    Err(io::Error::other(
        errors.lines().last().unwrap_or("sftp failed"),
    ))
}
