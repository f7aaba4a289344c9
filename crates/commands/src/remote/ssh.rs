//! Runs commands on a server with the system's `ssh`, so that the user's keys, agent and jump hosts apply.

use std::{
    path::PathBuf,
    process::{Output, Stdio},
    time::SystemTime,
};

use tokio::{io::AsyncWriteExt, process::Command};

use super::address::SshAddress;
use crate::{
    error::{CliError, Result, lower_os},
    platform,
};

/// The exit status of `ssh` if the connection failed.
const SSH_FAILED: i32 = 255;

const OPTIONS: [&str; 5] = [
    "ConnectTimeout=10",
    "ServerAliveInterval=10",
    "ServerAliveCountMax=3",
    // The user's configuration may set these two for interactive logins.
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
];

/// A server. All commands share one connection, which the first command opens and `drop` closes.
#[derive(Debug)]
pub(crate) struct Ssh {
    address: SshAddress,
    /// The control socket of the shared connection. Without one, each command opens its own connection.
    control: Option<PathBuf>,
    /// Whether `ssh` may prompt for a password or a host key.
    pub(crate) is_interactive: bool,
}

impl Ssh {
    pub(crate) fn new(address: SshAddress) -> Self {
        let name = format!("{:016x}", rand::random::<u64>());
        Self {
            address,
            control: platform::ssh_control_directory().map(|directory| directory.join(name)),
            is_interactive: true,
        }
    }

    /// Returns another server with the same settings.
    pub(super) fn for_address(&self, address: SshAddress) -> Self {
        let mut ssh = Self::new(address);
        ssh.is_interactive = self.is_interactive;
        ssh
    }

    pub(crate) fn address(&self) -> &SshAddress {
        &self.address
    }

    /// Returns a command that runs `line` in the server's shell. It may prompt on the terminal if it opens the connection.
    pub(crate) fn command(&self, line: &str) -> Command {
        // If this process is killed, the idle connection closes after a minute.
        self.command_with(&["ControlMaster=auto", "ControlPersist=60"], line)
    }

    /// Runs `line` with `input` as its standard input. Fails only if `ssh` itself does.
    pub(crate) async fn run(&self, line: &str, input: &[u8]) -> Result<Output> {
        self.exchange(line, input, false).await
    }

    /// Like [`Self::run`]. With `holds_input`, the command never sees the end of its input.
    pub(super) async fn exchange(
        &self,
        line: &str,
        input: &[u8],
        holds_input: bool,
    ) -> Result<Output> {
        let mut command = self.command(line);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            let error = lower_os(&error);
            CliError::message(format!(
                "failed to run ssh: {error}. Install the OpenSSH client"
            ))
        })?;
        let stdin = child.stdin.take();
        let send = async {
            let mut stdin = stdin?;
            // The exit status reports a command that ended without reading its input.
            let _ = stdin.write_all(input).await;
            holds_input.then_some(stdin)
        };
        let (_stdin, output) = tokio::join!(send, child.wait_with_output());
        let output = output.map_err(CliError::file("failed to read the output of ssh"))?;
        if output.status.code().is_none_or(|code| code == SSH_FAILED) {
            return Err(self.failure(String::from_utf8_lossy(&output.stderr).trim()));
        }
        Ok(output)
    }

    pub(super) fn failure(&self, reason: &str) -> CliError {
        let reason = reason.replace('\r', "");
        CliError::message(format!("failed to connect to {}: {reason}", self.address))
    }

    /// Returns when the shared connection was opened, if it is open.
    pub(super) fn opened_at(&self) -> Option<SystemTime> {
        self.control.as_ref()?.metadata().ok()?.modified().ok()
    }

    /// Whether the shared connection is closed, for example after it was idle.
    pub(super) fn is_closed(&self) -> bool {
        self.control.as_ref().is_some_and(|path| !path.exists())
    }

    /// Like [`Self::command`], but Ctrl-C does not end it: `run` and `attach` forward that signal and keep reading output.
    pub(super) fn background_command(&self, line: &str) -> Command {
        // A background process cannot prompt.
        let mut command = self.command_with(&["ControlMaster=no", "BatchMode=yes"], line);
        platform::ignore_terminal_signals(&mut command);
        command
    }

    fn command_with(&self, options: &[&str], line: &str) -> Command {
        let mut command = Command::new("ssh");
        command.arg("-T").kill_on_drop(true);
        let batch = (!self.is_interactive).then_some(&"BatchMode=yes");
        for option in OPTIONS.iter().chain(options).chain(batch) {
            command.arg("-o").arg(option);
        }
        match &self.control {
            Some(path) => command.arg("-S").arg(path),
            None => command.args(["-S", "none"]),
        };
        if let Some(user) = &self.address.user {
            command.arg("-l").arg(user);
        }
        if let Some(port) = self.address.port {
            command.arg("-p").arg(port.to_string());
        }
        command.arg("--").arg(&self.address.host).arg(line);
        command
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        if let Some(path) = self.control.as_ref().filter(|path| path.exists()) {
            let mut command = std::process::Command::new("ssh");
            command.args(["-O", "exit", "-S"]).arg(path);
            // After a failure, the idle timeout closes the connection.
            let _ = command.arg("--").arg(&self.address.host).output();
        }
    }
}

/// Quotes a word for a POSIX shell.
pub(crate) fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_word_reaches_the_command_unchanged() {
        let word = "a 'b' \"c\" $HOME `d` \\ ;\n*";
        let mut shell = std::process::Command::new("sh");
        shell.arg("-c").arg(format!("printf %s {}", quote(word)));
        assert_eq!(shell.output().unwrap().stdout, word.as_bytes());
    }
}
