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
    pub(super) restic_sha256: String,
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
                "restic" => survey.restic_sha256 = value,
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

    /// Returns whether installing the program whose `--version` prints `version` would be a
    /// downgrade.
    pub(super) fn is_newer_than(&self, version: &str) -> bool {
        Build::parse(&self.version) > Build::parse(version)
    }

    /// Returns whether a package keeps the server at an earlier version than this client's.
    pub(super) fn stays_older(&self) -> bool {
        let own = Build::parse(concat!("shoal ", env!("CARGO_PKG_VERSION")));
        self.is_packaged() && Build::parse(&self.version).numbers < own.numbers
    }
}

/// The position of a build in the project's history. The fields are compared in order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Build<'a> {
    numbers: Vec<u32>,
    /// A release follows the development builds of its version.
    is_release: bool,
    /// The UTC time of a development build's commit. A build without one counts as the oldest.
    committed_at: Option<&'a str>,
}

impl<'a> Build<'a> {
    /// Parses `shoal 0.4.0` or `shoal 0.4.0-dev (COMMIT TIME)`.
    fn parse(line: &'a str) -> Self {
        let mut words = line.split_whitespace();
        let version = words.nth(1).unwrap_or_default();
        let parts = version.split(['.', '-', '+']).take(3);
        Self {
            numbers: parts.map_while(|part| part.parse().ok()).collect(),
            is_release: !version.contains('-'),
            committed_at: words.nth(1),
        }
    }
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
    fn development_builds_are_ordered_by_commit_time_between_releases() {
        let history = [
            "shoal 0.2.0",
            "shoal 0.4.0-dev",
            "shoal 0.4.0-dev (ffff 2026-12-28T09:00:00Z)",
            "shoal 0.4.0-dev (0000+ 2027-01-02T08:00:00Z)",
            "shoal 0.4.0",
            "shoal 0.5.0-dev",
        ];
        for (i, installed) in history.iter().enumerate() {
            let survey = survey(&format!("version={installed}"));
            for (j, new) in history.iter().enumerate() {
                assert_eq!(survey.is_newer_than(new), i > j, "{installed} and {new}");
            }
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
