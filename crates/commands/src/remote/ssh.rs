//! Runs commands on a server with the system's `ssh`, so that the user's keys, agent and jump hosts apply.

use std::{
    path::PathBuf,
    process::{Output, Stdio},
    time::{Duration, SystemTime},
};

use shoal_image_name::digest::Digest;
use tokio::{io::AsyncWriteExt as _, process::Command};

use super::address::SshAddress;
use crate::{
    error::{CliError, Result, lower_os},
    opts::GoDuration,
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
    /// How long the idle connection stays open for later processes, instead of being closed by `drop`.
    persistence: Option<Duration>,
    /// Whether `ssh` may prompt for a password or a host key.
    pub(crate) is_interactive: bool,
}

impl Ssh {
    pub(crate) fn new(address: SshAddress) -> Self {
        let name = format!("{:016x}", rand::random::<u64>());
        Self {
            address,
            control: platform::ssh_control_directory().map(|directory| directory.join(name)),
            persistence: None,
            is_interactive: true,
        }
    }

    /// Returns another server with the same settings.
    pub(super) fn for_address(&self, address: SshAddress) -> Self {
        let mut ssh = Self::new(address);
        ssh.is_interactive = self.is_interactive;
        ssh.persistent(self.persistence)
    }

    /// Shares the connection with other processes, if there is a `time` to keep it for.
    pub(super) fn persistent(mut self, time: Option<Duration>) -> Self {
        let Some(path) = self.control.take_if(|_| time.is_some()) else {
            return self;
        };

        // The resolved configuration names the socket, so an edited alias gets a new connection.
        let mut resolve = std::process::Command::new("ssh");
        resolve.args(["-G", "--", &self.address.host]);
        let mut key = resolve
            .output()
            .map(|output| output.stdout)
            .unwrap_or_default();
        key.extend(self.address.to_string().bytes());

        self.control = Some(path.with_file_name(&Digest::of(&key).hex()[..32]));
        self.persistence = time;
        self
    }

    pub(crate) fn address(&self) -> &SshAddress {
        &self.address
    }

    /// Returns a command that runs `line` in the server's shell, with pipes for its standard streams. It may prompt on the
    /// terminal if it opens the connection.
    pub(crate) fn command(&self, line: &str) -> Command {
        // If this process is killed, the idle connection closes after a minute.
        let seconds = self.persistence.map_or(60, |time| time.as_secs());
        self.command_with(
            &["ControlMaster=auto", &format!("ControlPersist={seconds}")],
            line,
        )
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
        let mut child = self.command(line).spawn().map_err(|error| {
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

    /// Returns whether `ssh` has a way to ask the user. It does not use its standard streams for that.
    pub(super) fn can_prompt() -> bool {
        cfg!(windows)
            || std::env::var_os("SSH_ASKPASS").is_some()
            || std::fs::File::open("/dev/tty").is_ok()
    }

    /// Returns whether a login that was not allowed to prompt may succeed with a prompt.
    pub(super) fn needs_prompt(failure: &CliError) -> bool {
        let message = failure.to_string();
        message.contains("Permission denied") || message.contains("Host key verification failed")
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
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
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
        if let Some(path) = self
            .control
            .as_ref()
            .filter(|path| self.persistence.is_none() && path.exists())
        {
            let mut command = std::process::Command::new("ssh");
            command.args(["-O", "exit", "-S"]).arg(path);
            // After a failure, the idle timeout closes the connection.
            let _ = command.arg("--").arg(&self.address.host).output();
        }
    }
}

/// Parses the value of `SHOAL_SSH_PERSIST`.
pub(super) fn parse_persistence(text: &str) -> Result<Option<Duration>> {
    let nanos = text
        .parse::<GoDuration>()
        .ok()
        .and_then(|time| u64::try_from(time.0).ok());
    match nanos.map(Duration::from_nanos) {
        Some(time) if time.is_zero() => Ok(None),
        Some(time) if (Duration::from_secs(1)..=Duration::from_hours(24)).contains(&time) => {
            Ok(Some(time))
        }
        _ => Err(CliError::message(
            "SHOAL_SSH_PERSIST: expected 0 or a duration from 1s to 24h, such as 10m",
        )),
    }
}

#[cfg(test)]
mod tests {
    use shoal_project::text::shell::quote;

    use super::*;

    #[test]
    fn a_connection_is_never_kept_without_a_limit() {
        assert_eq!(parse_persistence("0").unwrap(), None);
        assert_eq!(
            parse_persistence("10m").unwrap(),
            Some(Duration::from_mins(10))
        );
        for bad in ["yes", "500ms", "-1s", "25h"] {
            assert!(parse_persistence(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_quoted_word_reaches_the_command_unchanged() {
        let word = "a 'b' \"c\" $HOME `d` \\ ;\n*";
        let mut shell = std::process::Command::new("sh");
        shell.arg("-c").arg(format!("printf %s {}", quote(word)));
        assert_eq!(shell.output().unwrap().stdout, word.as_bytes());
    }
}
