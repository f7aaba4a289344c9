//! Compares the site with the oracle, and follows the advice of `shoal status` while it is down.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use super::{
    oracle::Page,
    site::Site,
    user::{TIMEOUT, User},
};

/// The time after which a user whose site is down runs `shoal status`, and runs it again.
const STATUS_INTERVAL: Duration = Duration::from_secs(3);

impl Site {
    /// Runs `work` while a visitor writes.
    pub(super) fn with_visitor<T>(&self, work: impl FnOnce() -> T) -> T {
        thread::scope(|scope| {
            let (_working, end) = mpsc::channel::<()>();
            scope.spawn(move || {
                let mut pause = Duration::from_millis(100);
                while end.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                    self.visit();
                    // A long step mostly waits, and its writes would slow down all later pages.
                    pause = pause.mul_f32(1.2).min(Duration::from_secs(2));
                }
            });
            work()
        })
    }
}

impl User<'_> {
    /// Waits for the site, and checks its data and release.
    pub(super) fn check(&mut self) -> Page {
        let writes = self.site.oracle().writes.clone();
        let page = self.wait_for_site();
        page.assert_has(&writes);

        let releases = self.site.oracle().releases.clone();
        assert!(
            releases.contains(&page.release),
            "RELEASE: the site serves {}, but the plans named {releases:?}",
            page.release
        );
        page
    }

    fn wait_for_site(&mut self) -> Page {
        // After a success, the site must work without a repair.
        let may_repair = !self.has_succeeded || self.step.disturbance.is_some();
        let (began, mut asked) = (Instant::now(), Instant::now());
        let mut has_advice = false;
        while began.elapsed() < TIMEOUT {
            if let Some(page) = self.site.visit() {
                return page;
            }

            thread::sleep((began.elapsed() / 8).clamp(Duration::from_millis(50), STATUS_INTERVAL));
            if may_repair && asked.elapsed() > STATUS_INTERVAL {
                has_advice |= self.follow_advice();
                asked = Instant::now();
            }
        }

        let verdict = match (may_repair, has_advice) {
            (false, _) => "DOWN: the site is down after exit status 0",
            (true, false) => "SILENT: the site is down, and status does not say so",
            (true, true) => "ADVICE: the suggested commands have not repaired the site",
        };
        let [status, services] = ["status", "service ls"].map(|line| self.site.query(line).text);
        panic!("{verdict}\n{status}{services}");
    }

    /// Runs the commands that `status` suggests for projects, and returns whether there were any.
    fn follow_advice(&mut self) -> bool {
        let mut problems = self.site.query("status --format json").rows();
        // A user who wants to keep the data does not dismiss warnings about it.
        problems.retain(|problem| {
            problem["Stack"] != "" && !problem["Command"].to_string().contains("--accept")
        });

        for problem in &problems {
            println!("  status: {problem}");
            let command = problem["Command"].as_str().unwrap();
            let line = command
                .strip_prefix("shoal ")
                .expect("ADVICE: not a command");
            let asks = self
                .site
                .query(&format!("{line} --help"))
                .text
                .contains("--yes");
            self.attempt(&format!("{line} {}", if asks { "--yes" } else { "" }));
            self.site.count("suggested commands");
            if self.site.visit().is_some() {
                break;
            }
        }
        !problems.is_empty()
    }
}
