//! Container start cases: the time from the request to `main()` and to deletion, and containers per second.
//!
//! All runtimes run in one sandbox in interleaved rounds, so that other load on the machine affects them equally.

mod bundle;
mod cstart;
mod oci;
mod ours;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{
    deadline::Deadline,
    sandbox::Sandbox,
    stats::{Series, Unit, per_second},
    swarm::daemon::Tools,
};
use bundle::Files;
use oci::OciRuntime;
use ours::OurRuntime;

/// The pause between two starts, so that one container does not pay for the kernel's deferred work from the previous one.
const GAP: Duration = Duration::from_millis(20);

const COLD: &str = "container start → main(), no prepared sandbox";

/// The first argument that makes this program run the measurement inside a sandbox.
pub(crate) const INSIDE: &str = "start-inside";

/// The programs to use and the number of samples to take. It is passed to the process in the sandbox as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) rounds: usize,
    /// The number of containers in one throughput sample; `bursts` is the number of samples.
    pub(crate) burst: usize,
    pub(crate) bursts: usize,
    pub(crate) parallel: Vec<usize>,
    pub(crate) limit: Duration,
    pub(crate) dir: PathBuf,
    pub(crate) tools: PathBuf,
    pub(crate) shoal: PathBuf,
    /// The program that runs as the supervisor.
    pub(crate) supervisor: PathBuf,
    /// The static program of `stamp.c`.
    pub(crate) stamp: PathBuf,
    /// The program of `cstart.c`.
    pub(crate) cstart: Option<PathBuf>,
    pub(crate) busybox: PathBuf,
    /// The parent of the containers' cgroups.
    pub(crate) cgroup: String,
    /// The OCI config that dockerd generates. It is modified as little as possible.
    pub(crate) config: Value,
}

/// The series of each side, keyed by the side's name.
pub(crate) type Sides = BTreeMap<String, Vec<Series>>;

pub(crate) const OURS: &str = "shoal";
pub(crate) const PEERS: [&str; 2] = ["crun", "runc"];
/// This side has a pair of series: Shoal's and the C program's.
pub(crate) const CSTART: &str = "cstart.c";

/// Runs [`inside`] in a sandbox and returns its results.
pub(crate) async fn measure(plan: &Plan) -> Result<Sides> {
    let program = std::env::current_exe().context("find the path of this program")?;
    let plan_file = plan.dir.with_extension("plan");
    let result = plan.dir.with_extension("result");
    fs::write(&plan_file, serde_json::to_vec(plan)?).context("write the plan")?;
    let args = [INSIDE.into(), plan_file.into(), result.clone().into()];
    let mut sandbox = Sandbox::start(&plan.dir, &program, &args, &[])?;
    let hung = Deadline::after(plan.limit + Duration::from_mins(1));
    while !result.exists() {
        sandbox.check()?;
        ensure!(
            !hung.passed(),
            "timed out waiting for the result: {}",
            sandbox.log_tail()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let sides = fs::read(&result).context("read the result")?;
    drop(sandbox);
    fs::remove_dir_all(&plan.dir).with_context(|| format!("remove {}", plan.dir.display()))?;
    serde_json::from_slice(&sides).context("read the result")
}

/// The entry point inside the sandbox. Reads a plan and writes the results atomically, through a temporary file.
pub(crate) async fn inside(plan: &Path, result: &Path) -> Result<()> {
    let plan: Plan = serde_json::from_slice(&fs::read(plan).context("read the plan")?)?;
    let files = Files::make(&plan)?;
    let tools = Tools {
        directory: plan.tools.clone(),
    };
    let peers = PEERS
        .iter()
        .map(|name| OciRuntime::new(name, &tools, &files))
        .collect::<Result<Vec<_>>>()?;
    let ours = OurRuntime::open(&plan, &files).await?;
    let alone = OciRuntime::ours(&plan.shoal, &files);
    let measured = rounds(&plan, &ours, &alone, &peers).await;
    let closed = ours.close().await;
    let sides = measured?;
    closed?;
    let unfinished = result.with_extension("unfinished");
    fs::write(&unfinished, serde_json::to_vec(&sides)?).context("write the result")?;
    fs::rename(unfinished, result).context("rename the result file")
}

async fn rounds(
    plan: &Plan,
    ours: &OurRuntime,
    alone: &OciRuntime,
    peers: &[OciRuntime],
) -> Result<Sides> {
    let deadline = Deadline::after(plan.limit);
    let latency = deadline.share(0.5);
    let names = || [OURS].into_iter().chain(PEERS);
    let mut main: BTreeMap<&str, Series> = names()
        .map(|name| (name, Series::new("container start → main()", Unit::Millis)))
        .collect();
    let mut whole: BTreeMap<&str, Series> = names()
        .map(|name| (name, Series::new("start → exit → deleted", Unit::Millis)))
        .collect();
    let mut cold = [
        Series::new(COLD, Unit::Millis),
        Series::new("start → exit → deleted, no prepared sandbox", Unit::Millis),
        Series::new("shoal oci run, until it exits", Unit::Millis),
    ];
    // Run each once to warm up the page cache.
    ours.run().await?;
    ours.run_cold().await?;
    for peer in peers.iter().chain([alone]) {
        peer.run()?;
    }
    let mut round = 0;
    while latency.allows(round, plan.rounds) {
        for side in 0..=peers.len() {
            // Rotate the order each round, so that no runtime always follows the same one.
            let turn = (side + round) % (peers.len() + 1);
            tokio::time::sleep(GAP).await;
            let (name, sample) = match turn.checked_sub(1) {
                None => (OURS, ours.run().await?),
                Some(peer) => (PEERS[peer], peers[peer].run()?),
            };
            for (series, value) in [(&mut main, sample.to_main), (&mut whole, sample.whole)] {
                let series = series.get_mut(name).context("a side has no series")?;
                series.samples.push(value.as_secs_f64() * 1e3);
            }
        }
        tokio::time::sleep(GAP).await;
        let sample = ours.run_cold().await?;
        tokio::time::sleep(GAP).await;
        let values = [sample.to_main, sample.whole, alone.run()?.whole];
        for (series, value) in cold.iter_mut().zip(values) {
            series.samples.push(value.as_secs_f64() * 1e3);
        }
        round += 1;
    }

    let mut sides: Sides = Sides::new();
    for name in names() {
        let taken = [&main, &whole, &whole].map(|all| all[name].samples.clone());
        for (ours, theirs) in cold.iter().zip(taken) {
            // The peers prepare no sandboxes, so their times are the same in both cases.
            let samples = if name == OURS {
                ours.samples.clone()
            } else {
                theirs
            };
            let series = Series {
                samples,
                ..ours.clone()
            };
            sides.entry(name.to_owned()).or_default().push(series);
        }
    }
    for (name, series) in main.into_iter().chain(whole) {
        sides.entry(name.to_owned()).or_default().push(series);
    }
    if let Some(program) = &plan.cstart {
        let pair = cstart::compare(program, plan, ours, deadline.share(0.5)).await?;
        sides.insert(CSTART.to_owned(), pair.into());
    }
    for parallel in &plan.parallel {
        let case = format!("containers run and deleted per second, concurrency {parallel}");
        let mut rates: BTreeMap<&str, Series> = names()
            .map(|name| (name, Series::new(case.as_str(), Unit::PerSecond)))
            .collect();
        let mut burst = 0;
        while deadline.allows(burst, plan.bursts) {
            for name in names() {
                let took = match PEERS.iter().position(|peer| *peer == name) {
                    None => ours.burst(*parallel, plan.burst).await?,
                    Some(peer) => peers[peer].burst(*parallel, plan.burst)?,
                };
                let series = rates.get_mut(name).context("a side has no series")?;
                series.samples.push(per_second(plan.burst, took));
            }
            burst += 1;
        }
        for (name, series) in rates {
            sides.entry(name.to_owned()).or_default().push(series);
        }
    }
    Ok(sides)
}

/// The times of one container, measured from the request.
#[derive(Debug, Clone, Copy)]
struct Sample {
    to_main: Duration,
    whole: Duration,
}

/// Returns `CLOCK_MONOTONIC` in nanoseconds, the same clock that the stamp program reads.
fn monotonic() -> Result<Duration> {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).context("read the clock")?;
    Ok(now.into())
}

/// Parses the time that the stamp program printed.
fn stamp(output: &[u8]) -> Result<Duration> {
    let text = String::from_utf8_lossy(output);
    let nanoseconds = text.trim().parse();
    let nanoseconds =
        nanoseconds.with_context(|| format!("the container printed {text:?}, not a time"))?;
    Ok(Duration::from_nanos(nanoseconds))
}
