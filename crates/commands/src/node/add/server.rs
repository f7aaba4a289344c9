//! The operations on one server. Each can be repeated, and none has a secret on its command line.

use std::{cell::RefCell, collections::BTreeSet, process::Output, sync::Arc};

use futures_util::future::{LocalBoxFuture, join_all};
use shoal_api_types::client::Client;
use shoal_image_name::digest::Digest;
use shoal_project::text::printable::one_line;

use super::{
    program::Program,
    survey::{INSTALLED, Survey},
};
use crate::{
    error::{CliError, Result},
    output, probe,
    remote::{address::SshAddress, dialer::endpoint, ssh::Ssh},
};

/// Holds the program and the installer while the command runs. Unlike `/tmp`, only root can write here, and it is not
/// mounted `noexec`. The next run replaces the directory that an interrupted run leaves.
const UPLOAD: &str = "/usr/local/lib/shoal-upload";

macro_rules! embedded {
    ($directory:literal, $name:literal) => {
        (
            $name,
            include_str!(concat!("../../../../../", $directory, $name)),
        )
    };
}

/// The files of the Linux archive that the installer reads.
const INSTALLER: [(&str, &str); 7] = [
    embedded!("deploy/", "install.sh"),
    embedded!("deploy/", "uninstall.sh"),
    embedded!("deploy/", "docker-compat.sh"),
    embedded!("deploy/", "restic.sh"),
    embedded!("deploy/", "shoal.service"),
    embedded!("deploy/", "firewall.md"),
    embedded!("", "LICENSE"),
];

pub(super) struct Server {
    ssh: Arc<Ssh>,
    /// The prefix that runs a command as root.
    sudo: &'static str,
    /// Whether the installer may use the package manager.
    with_packages: bool,
    pub(super) survey: Survey,
    /// Uses the uploaded program as the relay, because an older release has none. It works after [`Self::upload`].
    pub(super) api: Client,
    /// The installer's warnings that were already shown.
    warned: RefCell<BTreeSet<String>>,
}

impl Server {
    /// Logs in and surveys the server. `ssh` may prompt for a password or a host key.
    pub(super) async fn connect(address: SshAddress, with_packages: bool) -> Result<Self> {
        let ssh = Arc::new(Ssh::new(address));
        let login = ssh.run("id -u", b"").await?;
        let Ok(user) = String::from_utf8_lossy(&login.stdout).trim().parse::<u32>() else {
            let advice = if login.status.success() {
                "The login shell must print nothing in non-interactive sessions"
            } else {
                "Log in as a user who has a Linux shell, with USER@HOST"
            };
            return Err(CliError::message(format!(
                "{}: failed to run \"id -u\". The server answered:\n  {}\n{advice}",
                ssh.address().host,
                answer(&login)
            )));
        };
        let is_root = user == 0;
        let sudo = if is_root { "" } else { "sudo -n " };
        let relay = format!("{sudo}{UPLOAD}/shoal --host unix:///run/shoal/shoal.sock");
        let mut server = Self {
            api: Client::new(endpoint(ssh.clone(), &relay)).for_any_release(),
            ssh,
            sudo,
            with_packages,
            survey: Survey::default(),
            warned: RefCell::default(),
        };
        if !is_root {
            let action = "use sudo. Log in as root, or as a user whose sudo needs no password";
            server.run(action, "true", b"").await?;
        }
        let facts = server.script("inspect the server", include_str!("survey.sh"));
        let facts = facts.await?;
        server.survey = Survey::parse(&facts, jiff::Timestamp::now().as_second());
        match server.survey.problem() {
            Some(problem) => Err(server.error(&problem)),
            None => Ok(server),
        }
    }

    pub(super) fn address(&self) -> &SshAddress {
        self.ssh.address()
    }

    pub(super) fn name(&self) -> &str {
        &self.address().host
    }

    pub(super) fn error(&self, text: &str) -> CliError {
        CliError::message(format!("{}: {text}", self.name()))
    }

    /// Returns a function that puts the server's name and the failed `action` before an error.
    pub(super) fn failed<E: Into<CliError>>(&self, action: &str) -> impl FnOnce(E) -> CliError {
        let before = format!("{}: failed to {action}: ", self.name());
        move |error: E| {
            let error: CliError = error.into();
            error.wrap(before, "")
        }
    }

    pub(super) fn progress(&self, text: &str) {
        output::note(format!("{}: {text}", self.name()));
    }

    pub(super) fn warn(&self, text: &str) {
        output::note(format!("WARNING: {}: {text}", self.name()));
    }

    /// Runs `line` as root and returns its output. The login shell parses `line`, so it must be valid in any shell.
    async fn run(&self, action: &str, line: &str, input: &[u8]) -> Result<String> {
        let line = format!("{}{line}", self.sudo);
        let output = self.ssh.run(&line, input).await?;
        if !output.status.success() {
            return Err(self.error(&format!("failed to {action}\n  {}", answer(&output))));
        }

        let stderr = String::from_utf8_lossy(&output.stderr);
        for warning in stderr
            .lines()
            .filter_map(|line| line.strip_prefix("warning: "))
        {
            // The installer runs twice, first only to check the server.
            if self.warned.borrow_mut().insert(warning.to_owned()) {
                self.warn(&one_line(warning));
            }
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    async fn script(&self, action: &str, script: &str) -> Result<String> {
        // The shell reads the whole group before it runs any of it, so a lost connection cannot run half a script.
        let script = format!(
            "{{ set -e; umask 022; export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH\n\
             {script}\n}} </dev/null\n"
        );
        self.run(action, "sh -s", script.as_bytes()).await
    }

    pub(super) fn has(&self, program: &Program) -> bool {
        self.survey.sha256 == program.digest.hex()
    }

    /// Uploads the installer and, unless the server has it, the program. Then checks that the server can run it.
    pub(super) async fn upload(&self, program: &Program) -> Result {
        let mut script = format!("rm -rf {UPLOAD}; mkdir -p {UPLOAD}; cd {UPLOAD}\n");
        for (name, text) in INSTALLER {
            let text = text.trim_end();
            script += &format!("cat >{name} <<'END_OF_FILE'\n{text}\nEND_OF_FILE\n");
        }
        let is_installed = self.has(program);
        if is_installed {
            let installed = if self.survey.is_packaged() {
                "/usr/bin/shoal"
            } else {
                INSTALLED
            };
            script += &format!("ln -s {installed} shoal");
        }
        self.script("upload the installer", &script).await?;
        if !is_installed {
            let size = program.bytes.len().div_ceil(1_000_000);
            self.progress(&format!("uploading Shoal ({size} MB)"));
            let line = format!("sh -c 'cat >{UPLOAD}/shoal && chmod 755 {UPLOAD}/shoal'");
            self.run("upload the program", &line, &program.bytes)
                .await?;
        }
        if let Some(restic) = &program.restic
            && !self.survey.is_packaged()
        {
            self.upload_restic(restic).await?;
        }

        let check = format!("cd {UPLOAD}; bash install.sh --check --any-init; ./shoal --version");
        let version = self.script("check the server", &check).await?;
        if self.survey.is_newer_than(&version) {
            return Err(self.error(&format!(
                "it has {}, which is newer than {}. Use the newer client",
                self.survey.version,
                version.trim()
            )));
        }
        Ok(())
    }

    async fn upload_restic(&self, restic: &[u8]) -> Result {
        let (line, input) = if self.survey.restic_sha256 == Digest::of(restic).hex() {
            (format!("ln -s {INSTALLED}-restic {UPLOAD}"), &[][..])
        } else {
            (format!("sh -c 'cat >{UPLOAD}/shoal-restic'"), restic)
        };
        self.run("upload restic", &line, input).await.map(drop)
    }

    pub(super) async fn remove_upload(&self) {
        let line = format!("rm -rf {UPLOAD}");
        // The command has already reported a lost connection.
        let _ = self.run("remove the upload", &line, b"").await;
    }

    pub(super) async fn probe(&self, request: &probe::Request) -> Result<probe::Response> {
        let action =
            "test the network; the program must be a full Linux build of this client's release";
        let line = format!("{UPLOAD}/shoal {}", probe::COMMAND);
        let request = shoal_api_types::wire::json::to_bytes(request);
        let response = self.run(action, &line, &request).await?;
        serde_json::from_str(&response)
            .map_err(|error| self.error(&format!("failed to {action}: {error}")))
    }

    /// Installs or upgrades Shoal, starts the daemon, and gives the SSH user access to it. A server that `is_new` to the swarm
    /// also gets the VXLAN filter; the settings of a member are never changed.
    pub(super) async fn install(&self, is_new: bool) -> Result {
        let mut script = "restart=\n".to_owned();
        if self.survey.is_packaged() {
            script += "systemctl start shoal\n\
                for i in $(seq 100); do /usr/bin/shoal --host unix:///run/shoal/shoal.sock info >/dev/null 2>&1 && break; sleep 0.2; done\n";
        } else {
            if is_new {
                script += "if [ ! -e /etc/shoal/daemon.json ]; then\n\
                    mkdir -p /etc/shoal; echo '{\"vxlan-nodes-only\": true}' >/etc/shoal/daemon.json; restart=--restart\nfi\n";
            }
            let option = if self.with_packages {
                ""
            } else {
                "--no-packages"
            };
            script +=
                &format!("bash {UPLOAD}/install.sh --any-init {option} $restart >/dev/null\n");
        }
        script += "[ \"${SUDO_USER:-root}\" = root ] || usermod -aG shoal \"$SUDO_USER\"\n\
            PATH=$PATH:/usr/local/bin:/usr/sbin:/sbin\n\
            command -v shoal-restic >/dev/null || command -v restic >/dev/null || echo restic\n\
            command -v mkfs.btrfs >/dev/null || echo btrfs-progs\n\
            grep -qs vxlan-nodes-only /etc/shoal/daemon.json /etc/default/shoal || echo unfiltered";
        let findings = self.script("install Shoal", &script).await?;

        for (package, feature) in [
            ("restic", "backups"),
            ("btrfs-progs", "x-protect, or set its engine: directory"),
        ] {
            let is_reported = self.warned.borrow().iter().any(|own| own.contains(package));
            if findings.contains(package) && !is_reported {
                self.warn(&format!(
                    "the package {package} is missing. Install it before you use {feature}"
                ));
            }
        }
        if is_new && findings.contains("unfiltered") {
            self.warn(
                "anyone who can reach the VXLAN port can send packets to its containers. \
                 Set \"vxlan-nodes-only\": true in /etc/shoal/daemon.json and restart the daemon",
            );
        }
        if is_new && !self.survey.has_systemd {
            self.warn("without systemd, the daemon does not start at boot. Add \"shoal daemon --group shoal\" to the init system");
        }
        Ok(())
    }
}

/// Returns the last lines that a command printed, or else its exit status.
fn answer(output: &Output) -> String {
    const MAX_LINES: usize = 20;

    let streams = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    let lines = streams.iter().flat_map(|text| text.trim().lines());
    let lines: Vec<_> = lines.map(one_line).collect();
    if lines.is_empty() {
        return format!("(no output; {})", output.status);
    }
    lines[lines.len().saturating_sub(MAX_LINES)..].join("\n  ")
}

/// Runs the operations at the same time. Returns their results in order, or all of their errors.
pub(super) async fn all<T>(operations: Vec<LocalBoxFuture<'_, Result<T>>>) -> Result<Vec<T>> {
    let (mut results, mut errors) = (Vec::new(), Vec::new());
    for result in join_all(operations).await {
        match result {
            Ok(result) => results.push(result),
            Err(error) => errors.push(error),
        }
    }
    CliError::all(errors).map(|()| results)
}
