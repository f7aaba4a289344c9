//! Runs the programs of this computer.

use std::{
    io,
    process::{Output, Stdio},
};

use tokio::{io::AsyncWriteExt as _, process::Command};

use crate::error::{MachineError, Result};

pub(crate) async fn exchange(command: &mut Command, input: &[u8]) -> io::Result<Output> {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let stdin = child.stdin.take();
    let send = async {
        if let Some(mut stdin) = stdin {
            // The exit status reports a program that has not read its input.
            let _ = stdin.write_all(input).await;
        }
    };
    tokio::join!(send, child.wait_with_output()).1
}

/// Returns the output of a program that must succeed.
pub(crate) async fn run(command: &mut Command) -> Result<String> {
    let action = format!("run {}", command.as_std().get_program().display());
    let output = exchange(command, b"")
        .await
        .map_err(MachineError::local(&action))?;
    if !output.status.success() {
        return Err(MachineError::local(&action)(printable(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the start of another program's message, on one line.
pub(crate) fn printable(text: impl AsRef<[u8]>) -> String {
    let text = String::from_utf8_lossy(text.as_ref());
    let visible = |c: char| if c.is_control() { ' ' } else { c };
    text.trim().chars().take(500).map(visible).collect()
}
