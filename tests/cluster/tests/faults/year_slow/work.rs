//! The ordinary work of a year, in streams that run at the same time.

use std::{
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::Result;

use super::{
    YEAR,
    calendar::{Pace, share},
    site::Site,
};

const TASKS_PER_JOB: usize = 10;

#[derive(Debug, Clone, Copy)]
pub(super) enum Stream {
    Deployments(&'static str),
    Previews,
    Jobs(&'static str),
    Backups,
    /// Renews the certificates of all nodes, which last at least an hour.
    Rotations,
}

impl Stream {
    pub(super) const ALL: [Self; 11] = [
        Self::Deployments("shop"),
        Self::Deployments("blog"),
        Self::Deployments("forum"),
        Self::Deployments("admin"),
        Self::Previews,
        Self::Jobs("mail"),
        Self::Jobs("report"),
        Self::Jobs("import"),
        Self::Jobs("export"),
        Self::Backups,
        Self::Rotations,
    ];

    pub(super) fn prepare(self, site: &Site) -> Result<()> {
        match self {
            Self::Deployments(name) => {
                let scheme = if name == "shop" { "https" } else { "http" };
                let project = include_str!("app.yaml").replace("${SCHEME}", scheme);
                site.write(&format!("{name}/compose.yaml"), &project);
                site.write(&format!("{name}/rows.sh"), include_str!("rows.sh"));
                self.perform(site, 0)?;
            }
            Self::Previews => site.write("preview/compose.yaml", include_str!("preview.yaml")),
            Self::Jobs(name) => {
                // The schedule makes `service run` available.
                site.shoal(&format!(
                    "service create --detach --no-resolve-image --name {name} --mode replicated-job \
                     --replicas {TASKS_PER_JOB} --schedule @yearly --entrypoint seq busybox:1 invalid"
                ))?;

                // A job keeps three failed runs. If faults added them late, that would look like a leak.
                for _ in 0..3 {
                    anyhow::ensure!(site.shoal(&format!("service run {name}")).is_err());
                }
                site.shoal(&format!(
                    "service update --detach --no-resolve-image --args 20 {name}"
                ))?;
                self.perform(site, 0)?;
            }
            Self::Backups | Self::Rotations => {}
        }
        Ok(())
    }

    pub(super) fn run(self, site: &Site, days: u32, pace: Pace<'_>) {
        let (yearly, unit, amount) = match self {
            Self::Deployments(_) => (250, "deployments", 1),
            Self::Previews => (200, "previews", 1),
            Self::Jobs(_) => (250, "job tasks", TASKS_PER_JOB),
            Self::Backups => (YEAR, "backups", 1),
            Self::Rotations => (4, "root rotations", 1),
        };

        let (total, mut times) = (share(yearly, days), Vec::new());
        for done in 0..total {
            while !pace.may_begin(done * days / total) {
                thread::sleep(Duration::from_millis(200));
            }

            let began = Instant::now();
            if self.persist(site, done + 1) {
                site.journal.count(unit, amount);
            }
            times.push(began.elapsed());
        }

        times.sort_unstable();
        let (busy, median) = (times.iter().sum::<Duration>(), times[times.len() / 2]);
        site.journal.note(format!(
            "{self:?}: {total} took {busy:.0?}, median {median:.1?}"
        ));
    }

    /// Repeats an operation for as long as a fault explains its failure. Returns its success.
    fn persist(self, site: &Site, number: u32) -> bool {
        let mut is_repeated = false;
        loop {
            let began = SystemTime::now();
            let Err(error) = self.perform(site, number) else {
                return true;
            };
            if !site.journal.excuses(began) {
                site.violation(format!("failed without a fault: {error:#}"));
                return false;
            }

            if !is_repeated {
                site.journal.note(format!("  to be repeated: {error:#}"));
                site.journal.count("repeated operations", 1);
            }
            is_repeated = true;
            thread::sleep(Duration::from_secs(3));
        }
    }

    fn perform(self, site: &Site, number: u32) -> Result<String> {
        let deploy = |name: &str, flags: &str| {
            site.write(
                &format!("{name}/files/release"),
                &format!("{name} {number}\n"),
            );
            site.shoal(&format!(
                "deploy --yes --no-check --lock-wait 2m -f {name}/compose.yaml {flags}"
            ))
        };
        match self {
            Self::Deployments(name) => deploy(name, ""),
            Self::Previews => deploy("preview", &format!("-p pr-{number} --expires 15s")),
            Self::Jobs(name) => site.shoal(&format!("service run {name}")),
            Self::Backups => site.shoal("backup run books"),
            Self::Rotations => site.shoal("swarm ca --rotate --quiet"),
        }
    }
}
