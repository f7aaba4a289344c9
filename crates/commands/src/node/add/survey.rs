//! The facts that `survey.sh` prints about a server, and the reasons for refusing that server. This module is pure.

/// The largest difference between a server's clock and the client's, in seconds.
const MAX_CLOCK_OFFSET: u64 = 300;

/// The program's path if `install.sh` installed it. Any other path belongs to a package.
pub(super) const INSTALLED: &str = "/usr/local/bin/shoal";

#[derive(Debug, Default)]
pub(super) struct Survey {
    system: String,
    /// The CPU architecture, as `uname -m` prints it.
    pub(super) machine: String,
    clock_offset: u64,
    /// Equal for two names of the same server.
    pub(super) identity: String,
    missing: Vec<String>,
    pub(super) has_systemd: bool,
    pub(super) has_swarm_data: bool,
    /// The path of the installed program. It is empty if there is none, and so are the version and the digest.
    pub(super) program: String,
    pub(super) version: String,
    pub(super) sha256: String,
    /// `ufw`, `firewalld`, `nftables`, `iptables` or empty.
    pub(super) firewall: String,
}

impl Survey {
    /// `now` is the client's time, in seconds since the epoch.
    pub(super) fn parse(text: &str, now: i64) -> Self {
        let mut survey = Self::default();
        for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
            let value = value.to_owned();
            match name {
                "system" => survey.system = value,
                "machine" => survey.machine = value,
                "time" => survey.clock_offset = now.abs_diff(value.parse().unwrap_or(0)),
                "identity" => survey.identity = value,
                "missing" => survey.missing.push(value),
                "systemd" => survey.has_systemd = true,
                "swarm_data" => survey.has_swarm_data = true,
                "program" => survey.program = value,
                "version" => survey.version = value,
                "sha256" => survey.sha256 = value,
                "firewall" => survey.firewall = value,
                _ => {}
            }
        }
        survey
    }

    pub(super) fn is_packaged(&self) -> bool {
        !self.program.is_empty() && self.program != INSTALLED
    }

    /// Returns the reason why the server cannot be a node. The installer checks the kernel.
    pub(super) fn problem(&self) -> Option<String> {
        Some(if self.system != "Linux" {
            format!("a node needs Linux, but this server runs {}", self.system)
        } else if !matches!(self.machine.as_str(), "x86_64" | "aarch64") {
            let machine = &self.machine;
            format!("there is no build for {machine}; x86_64 and aarch64 are supported")
        } else if !self.missing.is_empty() {
            let missing = self.missing.join(", ");
            format!("the installer needs these programs; install them first: {missing}")
        } else if self.clock_offset > MAX_CLOCK_OFFSET {
            format!(
                "its clock differs from this machine's by {} minutes, so certificates may be rejected. \
                 Synchronize the wrong clock, for example with: timedatectl set-ntp true",
                self.clock_offset / 60
            )
        } else {
            return None;
        })
    }

    /// Whether the installed program is a later release than `version`, which is the output of `shoal --version`.
    pub(super) fn is_newer_than(&self, version: &str) -> bool {
        release(&self.version) > release(version)
    }
}

fn release(version: &str) -> Vec<u32> {
    let number = version.split_whitespace().nth(1).unwrap_or_default();
    let parts = number.split(['.', '-', '+']).take(3);
    parts.map_while(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(lines: &str) -> Survey {
        let text = format!("Welcome\nsystem=Linux\nmachine=x86_64\ntime=5000\n{lines}");
        Survey::parse(&text, 5000)
    }

    #[test]
    fn each_problem_is_named() {
        assert_eq!(survey("time=4700").problem(), None);
        for (lines, expected) in [
            ("system=FreeBSD", "runs FreeBSD"),
            ("machine=riscv64", "no build for riscv64"),
            ("missing=bash\nmissing=groupadd", "bash, groupadd"),
            ("time=1400", "by 60 minutes"),
            ("time=5360", "by 6 minutes"),
        ] {
            let problem = survey(lines).problem().unwrap();
            assert!(problem.contains(expected), "{problem}");
        }
    }

    #[test]
    fn releases_are_compared_as_numbers() {
        assert!(survey("version=shoal 0.10.0 (abc)").is_newer_than("shoal 0.9.1\n"));
        for older in [
            "",
            "version=",
            "version=shoal 0.9.1 (abc)",
            "version=shoal 0.2.0",
        ] {
            assert!(!survey(older).is_newer_than("shoal 0.9.1\n"), "{older}");
        }
    }
}
