//! The work and the faults of a year, on three small servers that nobody cleans up.
//!
//! `SHOAL_YEAR_DAYS` sets the length, and `SHOAL_YEAR_OUTPUT` the directory for the samples, the plot
//! and the daemons' logs. A violation is printed at once, but fails the test only at the end.
//! `tests/README.md` describes the method.
#![expect(clippy::print_stderr, reason = "the test reports its progress")]

mod calendar;
mod faults;
mod journal;
mod observers;
mod plot;
mod samples;
mod site;
mod work;

use std::{
    env, fs,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use cluster_tests::{Cluster, binary};

use self::{calendar::Calendar, samples::Samples, site::Site, work::Stream};

const YEAR: u32 = 365;
const NODES: usize = 3;
/// The first leader, which also builds. It never reboots, so that a memory leak would accumulate.
const STEADY: usize = 0;
/// The home of the database.
const HOME: usize = 1;
/// The time between two samples, and the shortest time between two faults.
const REST: Duration = Duration::from_secs(5);

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn small_servers_run_without_attention() {
    let days = env::var("SHOAL_YEAR_DAYS").map_or(12, |days| days.parse().expect("a number"));
    let output = env::var_os("SHOAL_YEAR_OUTPUT");
    let output = output.map_or_else(|| binary().with_file_name("year"), PathBuf::from);
    fs::create_dir_all(&output).unwrap();

    let mut cluster = site::servers();
    let installed = Site::install(&cluster);
    let site = &installed;
    let mut samples = Samples::create(&output.join("year.csv"));
    let calendar = &Calendar::new(days);

    thread::scope(|scope| {
        let pace = calendar.join();
        for (stream, pace) in Stream::ALL.map(|stream| (stream, calendar.join())) {
            scope.spawn(move || stream.run(site, days, pace));
        }
        for node in 0..NODES {
            scope.spawn(move || observers::write_and_read(site, calendar, node));
        }

        let mut rest = |cluster: &Cluster| {
            thread::sleep(REST);
            let day = calendar.today();
            attempt(site, "a sample", || samples.take(site, cluster, day));
            observers::check_alerts(site);
        };
        for (day, fault) in faults::schedule(days) {
            while !pace.may_begin(day) {
                rest(&cluster);
            }
            // The calendar cannot pass `day` yet, so even a short run has a sample of it.
            rest(&cluster);
            fault.run(site, &mut cluster);
        }

        drop(pace);
        while !calendar.has_ended() {
            rest(&cluster);
        }
    });

    attempt(site, "the end", || check_end(site));
    observers::check_alerts(site);
    samples.check(&site.journal, days);
    fs::write(output.join("year.svg"), plot::draw(&samples, days)).unwrap();

    for node in 0..NODES {
        let (name, log) = (Cluster::hostname(node), cluster.host(node).log());
        if let Some(line) = log.lines().find(|line| line.contains("panicked at")) {
            site.journal.violation(format!("{name}: {line}"));
        }
        fs::write(output.join(format!("{name}.log")), log).unwrap();
        cluster.host_mut(node).cut_power();
    }
    eprintln!("the samples, plot and logs are in {}", output.display());

    // A panic would make the CA print its long log.
    drop(installed.ca);
    installed.journal.conclude();
}

/// Records an error or a panic of `step` as a violation.
fn attempt(site: &Site, what: &str, step: impl FnOnce() -> Result<()>) {
    let result = catch_unwind(AssertUnwindSafe(step));
    if let Err(error) = result.unwrap_or_else(|_| Err(anyhow!("it panicked"))) {
        site.violation(format!("{what}: {error:#}"));
    }
}

/// Checks that the cluster has settled, and that its cleanup has spared what is still needed.
fn check_end(site: &Site) -> Result<()> {
    site.shoal("backup verify books")?;
    site.shoal("deploy --yes --no-check -f shop/compose.yaml --rollback")?;

    site.wait("a certificate is renewed", || {
        let (_, issued) = site.ca.orders_and_certificates();
        ensure!(issued > 1, "{issued} were issued");
        site.journal.count("certificate renewals", issued - 1);
        Ok(())
    })?;
    site.wait("the previews have expired", || {
        let stacks = site.shoal("stack ls")?;
        ensure!(!stacks.contains("pr-"), "{stacks}");
        Ok(())
    })?;
    site.wait("no problem is left", || {
        let mut problems = site.problems()?;
        // These report a past event for a fixed time.
        problems.retain(|problem| !["rolled_back", "out_of_memory"].contains(&&*problem.kind));
        // Here, a node loses its power several times in ten minutes.
        problems.retain(|problem| {
            problem.kind != "crash_loop" || !problem.message.contains("the node was restarted")
        });
        ensure!(problems.is_empty(), "{problems:?}");
        Ok(())
    })?;
    observers::exchange(site, STEADY)
}
