//! Runs a user's commands, disturbs them, and tells the oracle which release their plans name.

use std::{
    fs,
    io::{self, BufRead as _, BufReader},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use cluster_tests::send;
use nix::sys::signal::Signal;

use super::{
    oracle::{Numbers, planned_image},
    site::{Outcome, Site},
    steps::{Disturbance, Step},
};

/// Covers a lease's expiry, an election and the delay of a problem, on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(150);

pub(super) struct User<'a> {
    pub(super) site: &'a Site,
    /// The first user works on node 0, and the second on node 1.
    pub(super) node: usize,
    pub(super) project: String,
    pub(super) step: Step,
    /// Whether the next command gets the step's disturbance.
    pub(super) is_armed: bool,
    /// Whether the last command succeeded without a disturbance.
    pub(super) has_succeeded: bool,
}

impl<'a> User<'a> {
    pub(super) fn new(site: &'a Site, node: usize, project: String, step: Step) -> Self {
        site.write_compose_file(node, &project);
        Self {
            site,
            node,
            project,
            step,
            is_armed: false,
            has_succeeded: false,
        }
    }

    pub(super) fn is_second(&self) -> bool {
        self.node > 0
    }

    /// Applies the step's disturbance to the next command.
    pub(super) fn disturbed(&mut self) -> &mut Self {
        self.is_armed = !self.is_second();
        self
    }

    /// Puts a new release into the checkout.
    pub(super) fn commit(&self, program: &str) {
        let release = self.site.serial();
        let text =
            format!("FROM site\nENV RELEASE={release} \nCMD [\"{program}\", \"-fh\", \"/www\"]\n");
        fs::write(self.site.checkout(self.node).join("Dockerfile"), text).unwrap();
    }

    /// Runs a command that may fail. Older releases and values cannot harm this application, so
    /// the user accepts those hazards, and no others.
    pub(super) fn attempt(&mut self, line: &str) -> Outcome {
        let outcome = self.run(line);
        let advice = outcome
            .text
            .lines()
            .find_map(|line| line.split_once("describe, add: "));
        let is_harmless = |word: &str| {
            ["--accept", "downgrade:", "secret:"]
                .iter()
                .any(|start| word.starts_with(start))
        };
        match advice {
            Some((_, flags)) if flags.split(' ').all(is_harmless) => {
                self.run(&format!("{line} {flags}"))
            }
            _ => outcome,
        }
    }

    /// Repeats a command until it succeeds. The second user tries only once.
    pub(super) fn insist(&mut self, line: &str) -> bool {
        self.insist_unless(line, |_| false)
    }

    /// Like [`Self::insist`], for a command that may fail once its work `is_done`.
    pub(super) fn insist_unless(&mut self, line: &str, is_done: impl Fn(&Site) -> bool) -> bool {
        let mut first_failure = None;
        loop {
            let outcome = self.attempt(line);
            if outcome.is_ok || self.is_second() || is_done(self.site) {
                return outcome.is_ok;
            }

            // A rollback has returned to a deployment that had a second file.
            let accept = "--accept setting:steps.yaml";
            if outcome.text.contains(accept) && !line.contains(accept) {
                return self.insist_unless(&format!("{line} {accept}"), is_done);
            }

            let waited = first_failure.get_or_insert_with(Instant::now).elapsed();
            assert!(
                waited < TIMEOUT,
                "STUCK: shoal {line} keeps failing: {}",
                outcome.text
            );
            thread::sleep((waited / 4).max(Duration::from_secs(1)));
        }
    }

    fn run(&mut self, line: &str) -> Outcome {
        let is_armed = std::mem::take(&mut self.is_armed);
        let disturbance = self.step.disturbance.filter(|_| is_armed);
        let outcome = self.execute(line, disturbance);
        self.site.count(if outcome.is_ok {
            "successful commands"
        } else {
            "failed commands"
        });
        self.has_succeeded = outcome.is_ok && disturbance.is_none();

        let is_concurrent =
            self.is_second() || matches!(disturbance, Some(Disturbance::SecondUser(_)));
        if let Some(release) = self.planned_release(line, &outcome) {
            let releases = &mut self.site.oracle().releases;
            if outcome.is_ok && !is_concurrent {
                *releases = Numbers::new();
            }
            releases.insert(release);
        }
        outcome
    }

    fn planned_release(&self, line: &str, outcome: &Outcome) -> Option<u32> {
        if line.starts_with("deploy") && !line.contains("--rollback") {
            let file =
                fs::read_to_string(self.site.checkout(self.node).join("Dockerfile")).unwrap();
            return file.split(['=', ' ']).find_map(|word| word.parse().ok());
        }
        self.site.release_of(planned_image(&outcome.text)?)
    }

    fn execute(&self, line: &str, disturbance: Option<Disturbance>) -> Outcome {
        let (reader, writer) = io::pipe().unwrap();
        let mut command = self.site.command(self.node, line);
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        let mut child = command.spawn().unwrap();
        // The command holds the writers, which would keep the pipe open.
        drop(command);

        let (began, pid, prefix) = (Instant::now(), child.id(), format!("  {}|", self.node + 1));
        let mut text = String::new();
        println!("{prefix} $ shoal {line}");
        thread::scope(|scope| {
            let (progress, lines) = mpsc::channel();
            scope.spawn(move || {
                if let Some(disturbance) = disturbance {
                    lines.iter().take(self.step.lines).for_each(drop);
                    thread::sleep(self.step.delay);
                    self.disturb(disturbance, pid);
                }
            });
            let (_running, end) = mpsc::channel::<()>();
            scope.spawn(move || {
                if end.recv_timeout(2 * TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                    send(pid, Signal::SIGKILL);
                    panic!("STUCK: shoal {line} does not end");
                }
            });

            for line in BufReader::new(reader).lines().map_while(Result::ok) {
                println!("{prefix} {line:.400}");
                text.extend([&line, "\n"]);
                if line.starts_with(char::is_alphanumeric) {
                    let _ = progress.send(());
                }
            }
        });

        // The process is reaped only now, so no signal can reach another owner of its PID.
        let status = child.wait().unwrap();
        println!("{prefix} [{status}, {:.1?}]", began.elapsed());
        assert!(
            !matches!(status.code(), Some(2 | 101 | 125)),
            "USAGE: shoal {line}: {text}"
        );
        if disturbance.is_some() && !status.success() {
            self.site.count("disturbed commands that failed");
        }
        Outcome {
            is_ok: status.success(),
            text,
        }
    }

    fn disturb(&self, disturbance: Disturbance, pid: u32) {
        println!("  {disturbance:?}");
        match disturbance {
            Disturbance::CtrlC => send(pid, Signal::SIGINT),
            Disturbance::KillClient => send(pid, Signal::SIGKILL),
            Disturbance::KillDaemon(node) => self.site.kill_and_restart_daemon(node),
            Disturbance::SecondUser(operation) => {
                let mut second = Self::new(self.site, 1, self.project.clone(), self.step);
                second.commit("httpd");
                second.perform(operation);
            }
        }
    }
}
