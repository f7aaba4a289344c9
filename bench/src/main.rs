//! Benchmarks Shoal against its peers in one run: containers against crun and runc, and services against Docker Swarm.
//!
//! `bench/run.sh` installs the prerequisites. `bench/README.md` describes each case and how the sides differ.

mod cluster;
mod containers;
mod deadline;
mod flood;
mod http;
mod image;
mod images;
mod machine;
mod network;
mod process;
mod report;
mod sandbox;
mod start;
mod stats;
mod swarm;

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use clap::{Parser, ValueEnum};
use serde_json::Value;
use tokio::signal::unix::{SignalKind, signal};

use deadline::Deadline;
use machine::Machine;
use report::Report;
use stats::Series;
use swarm::daemon::{Daemon, Tools};

/// Compares Shoal with crun, runc and dockerd, and prints a table of medians.
#[derive(Debug, Parser)]
struct Options {
    /// The directory where the peers were unpacked, if they are not installed.
    #[arg(long)]
    tools: PathBuf,
    /// The directory for temporary files. Its name is also used for the cgroups.
    #[arg(long)]
    work: PathBuf,
    /// The static program that prints the time at which its main() started.
    #[arg(long)]
    stamp: PathBuf,
    /// The program of `cstart.c`, with which a start without a prepared sandbox is compared.
    #[arg(long)]
    cstart: Option<PathBuf>,
    /// The `shoal` binary whose daemon is measured.
    #[arg(long)]
    shoal: Option<PathBuf>,
    /// Compare with this other `shoal` binary instead of dockerd, or with both in the paired cases. Skips the network and usage cases.
    /// Among the multi-node cases, only `router`, `storage`, `creates`, `deploy`, `failover`, `writes` and `projects` have a baseline.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Run only this group of cases.
    #[arg(long, value_enum)]
    only: Option<Part>,
    /// Run the multi-node cases.
    #[arg(long)]
    cluster: bool,
    /// With --cluster: run only these cases.
    #[arg(long, value_enum, value_delimiter = ',', requires = "cluster")]
    case: Vec<cluster::Case>,
    /// With --cluster: files whose contents are printed below the table.
    #[arg(long, requires = "cluster")]
    append: Vec<PathBuf>,
    /// Fewer samples, up to 10 replicas, about five minutes.
    #[arg(long)]
    quick: bool,
    /// Also write every sample to this file.
    #[arg(long)]
    json: Option<PathBuf>,
    #[command(flatten)]
    projects: cluster::projects::Options,
    #[command(flatten)]
    sweep: cluster::sweep::Options,
    #[command(flatten)]
    control_plane: cluster::control_plane::Options,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Start,
    Swarm,
    /// Standalone containers.
    Containers,
    /// Only the standalone container cases that alternate between the daemons.
    Paired,
    /// Image build, push and pull.
    Images,
    /// The network datapath; does not need dockerd.
    Network,
    /// The cost of sampling 100 tasks; does not need dockerd.
    Usage,
}

/// The sample counts and time limits that keep a run within its duration.
struct Amounts {
    dockerd: Duration,
    shoal: Duration,
    start: Duration,
    sizes: &'static [(usize, usize)],
    kills: usize,
    poll: Duration,
    rounds: usize,
    burst: usize,
    bursts: usize,
    containers: Duration,
    runs: usize,
    paired_rounds: usize,
    together: Duration,
    idle: usize,
    images: Duration,
    transfers: usize,
}

const FULL: Amounts = Amounts {
    dockerd: Duration::from_secs(330),
    shoal: Duration::from_mins(3),
    start: Duration::from_secs(100),
    sizes: &[(1, 5), (10, 3), (100, 3)],
    kills: 10,
    poll: Duration::from_millis(20),
    rounds: 60,
    burst: 40,
    bursts: 3,
    containers: Duration::from_mins(3),
    runs: 40,
    paired_rounds: 60,
    together: Duration::from_secs(5),
    idle: 200,
    images: Duration::from_mins(3),
    transfers: 5,
};

const QUICK: Amounts = Amounts {
    dockerd: Duration::from_secs(80),
    shoal: Duration::from_mins(1),
    start: Duration::from_secs(20),
    sizes: &[(1, 3), (10, 2)],
    kills: 3,
    poll: Duration::from_millis(20),
    rounds: 40,
    burst: 24,
    bursts: 1,
    containers: Duration::from_secs(40),
    runs: 10,
    paired_rounds: 24,
    together: Duration::from_secs(2),
    idle: 20,
    images: Duration::from_mins(1),
    transfers: 3,
};

/// A quick comparison of two builds, which has to resolve differences of a few milliseconds.
const QUICK_BASELINE: Amounts = Amounts {
    shoal: Duration::from_mins(2),
    sizes: &[(1, 20), (10, 6)],
    kills: 8,
    poll: Duration::from_millis(2),
    runs: 40,
    transfers: 5,
    ..QUICK
};

fn main() -> Result<ExitCode> {
    let mut args = std::env::args_os().skip(1);
    let first = args.next().unwrap_or_default();
    if first == "supervisor" {
        // This forks, so it must run before any thread is spawned.
        return Ok(shoal_runtime::supervisor_main(args));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("start the async runtime")?;
    if first == start::INSIDE {
        let files: Vec<OsString> = args.collect();
        let [plan, result] = files.as_slice() else {
            bail!("{} takes a plan and a result", start::INSIDE);
        };
        runtime.block_on(start::inside(Path::new(plan), Path::new(result)))?;
        return Ok(ExitCode::SUCCESS);
    }
    let options = Options::parse();
    let compares_builds =
        !options.case.is_empty() && options.case.iter().all(|case| case.accepts_baseline());
    ensure!(
        !options.cluster || options.baseline.is_none() || compares_builds,
        "--cluster with --baseline needs --case router, storage, creates, deploy, failover, writes or projects"
    );
    ensure!(
        nix::unistd::geteuid().is_root(),
        "the bench makes containers, so it needs root: sudo bench/run.sh"
    );
    // Run on this thread, because a sandbox is killed when the thread that started it exits.
    let measured = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
        tokio::select! {
            // Dropping the future stops its sandboxes.
            result = run(&options) => result,
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            _ = terminate.recv() => bail!("terminated"),
        }
    });
    // Remove the cgroups of every side, even after a failure.
    let removed = sandbox::remove_cgroups(options.cgroup()?);
    let code = measured?;
    removed?;
    Ok(code)
}

impl Options {
    fn wants(&self, part: Part) -> bool {
        self.only.is_none_or(|only| only == part)
    }

    /// Returns the requested parts that need a daemon.
    fn daemon_parts(&self) -> Vec<Part> {
        let parts = [Part::Swarm, Part::Containers, Part::Images];
        parts.into_iter().filter(|part| self.wants(*part)).collect()
    }

    fn amounts(&self) -> &'static Amounts {
        match (self.quick, &self.baseline) {
            (false, _) => &FULL,
            (true, None) => &QUICK,
            (true, Some(_)) => &QUICK_BASELINE,
        }
    }

    fn tools(&self) -> Tools {
        Tools {
            directory: self.tools.clone(),
        }
    }

    fn shoal(&self) -> Result<&Path> {
        self.shoal.as_deref().context("--shoal was not given")
    }

    /// Returns the name of the benchmark's cgroups.
    fn cgroup(&self) -> Result<&str> {
        let name = self.work.file_name().and_then(|name| name.to_str());
        name.context("--work has no directory name")
    }
}

#[expect(clippy::print_stdout, reason = "the table is what this program is for")]
async fn run(options: &Options) -> Result<ExitCode> {
    let mut report = Report::new(Machine::read());
    if options.cluster {
        several_nodes(options, &mut report).await?;
    } else if let Some(baseline) = &options.baseline {
        two_builds(options, baseline, &mut report).await?;
    } else {
        parts(options, &mut report).await?;
    }
    if !options.cluster
        && (options.wants(Part::Containers) || options.wants(Part::Paired))
        && let Err(error) = Box::pin(paired(options, &mut report)).await
    {
        report.note(format!("paired cases: {error:#}"));
    }
    println!("{}", report.table());
    if let Some(path) = &options.json {
        report.write_json(path)?;
    }
    Ok(if report.is_complete() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Runs the cases. A dockerd failure ends the run, because there is then no baseline; other failures become notes.
async fn parts(options: &Options, report: &mut Report) -> Result<()> {
    let wants = |part| options.wants(part);
    if wants(Part::Network) {
        network(options, report).await;
    }
    if wants(Part::Usage)
        && let Err(error) = Box::pin(usage(options, report)).await
    {
        report.note(format!("usage: {error:#}"));
    }
    if matches!(
        options.only,
        Some(Part::Network | Part::Paired | Part::Usage)
    ) {
        return Ok(());
    }
    let amounts = options.amounts();
    let cgroup = options.cgroup()?;
    let tools = options.tools();
    let busybox = tools.find("busybox")?;
    let image = image::busybox_tar(&busybox)?;

    eprintln!("bench: dockerd");
    let dir = options.work.join("dockerd");
    let dockerd = Daemon::dockerd(&dir, &tools, cgroup, &image).await;
    let mut dockerd = dockerd.context("dockerd")?;
    let version = dockerd.version().await?;
    report.peers.push(format!("dockerd {version}"));
    let config = dockerd.container_config().await?;
    let daemon_parts = options.daemon_parts();
    let side = ("dockerd", amounts.dockerd);
    let theirs = measure(options, &daemon_parts, side, &mut dockerd, report).await?;
    dockerd.end()?;

    if !daemon_parts.is_empty() {
        eprintln!("bench: shoal daemon");
        let side = ("shoal", options.shoal()?);
        let ours = shoal(options, &daemon_parts, side, &image, report).await;
        let ours = ours.unwrap_or_else(|error| {
            report.note(format!("shoal daemon: {error:#}"));
            Vec::new()
        });
        report.compare("dockerd", &ours, &theirs);
    }

    if wants(Part::Start) {
        eprintln!("bench: container start");
        let measured = start(options, config, report).await;
        if let Err(error) = measured {
            report.note(format!("container start: {error:#}"));
        }
    }
    Ok(())
}

async fn paired(options: &Options, report: &mut Report) -> Result<()> {
    eprintln!("bench: paired cases");
    let tools = options.tools();
    let plan = containers::paired::Plan {
        dir: &options.work.join("paired"),
        tools: &tools,
        cgroup: options.cgroup()?,
        image: &image::busybox_tar(&tools.find("busybox")?)?,
        shoal: options.shoal()?,
        baseline: options.baseline.as_deref(),
        rounds: options.amounts().paired_rounds,
    };
    containers::paired::measure(&plan, report).await
}

/// Compares a daemon with one that samples its containers only once an hour.
async fn usage(options: &Options, report: &mut Report) -> Result<()> {
    eprintln!("bench: usage");
    let image = image::busybox_tar(&options.tools().find("busybox")?)?;
    let mut sides = Vec::new();
    for interval in ["10", "3600"] {
        let dir = options.work.join(format!("usage-{interval}"));
        let flags = ["--usage-interval", interval];
        let mut daemon = Daemon::shoal_with(&dir, options.shoal()?, &image, &flags).await?;
        let series = swarm::measure_sampling(&mut daemon).await;
        daemon.end()?;
        sides.push(series?);
    }
    report.compare("no sampling", &sides[0], &sides[1]);
    Ok(())
}

async fn network(options: &Options, report: &mut Report) {
    eprintln!("bench: network");
    let (dir, quick) = (options.work.join("network"), options.quick);
    let measured = tokio::task::spawn_blocking(move || network::measure(&dir, quick)).await;
    match measured
        .map_err(anyhow::Error::from)
        .and_then(|found| found)
    {
        Ok(found) => {
            for (peer, ours, theirs) in found {
                report.compare(peer, &ours, &theirs);
            }
        }
        Err(error) => report.note(format!("network: {error:#}")),
    }
}

async fn several_nodes(options: &Options, report: &mut Report) -> Result<()> {
    let tools = options.tools();
    let plan = cluster::Plan {
        baseline: options.baseline.clone(),
        dir: options.work.clone(),
        shoal: options.shoal()?.to_owned(),
        image: image::busybox_tar(&tools.find("busybox")?)?,
        cgroup: options.cgroup()?.to_owned(),
        cases: options.case.clone(),
        quick: options.quick,
        projects: options.projects.clone(),
        sweep: options.sweep.clone(),
        control_plane: options.control_plane.clone(),
        tools,
    };
    cluster::measure(&plan, report).await;
    for path in &options.append {
        let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        report.appendix.push(text.trim().to_owned());
    }
    Ok(())
}

/// Compares two builds of Shoal in the start cases and the cases that need a daemon.
async fn two_builds(options: &Options, baseline: &Path, report: &mut Report) -> Result<()> {
    let image = image::busybox_tar(&options.tools().find("busybox")?)?;
    report.peers.push(baseline.display().to_string());
    let sides = [("baseline", baseline), ("shoal", options.shoal()?)];
    let mut all = [Vec::new(), Vec::new()];
    for part in options.daemon_parts() {
        // In this order, a steady change in the machine's speed affects both sides equally.
        let order = [0, 1, 1, 0, 1, 0, 0, 1];
        // The samples of a build case follow each other within a second, so they need more turns to be independent.
        let turns = if part == Part::Images { 8 } else { 4 };
        for side in order.into_iter().take(turns) {
            eprintln!("bench: {part:?}, {}", sides[side].0);
            let series = shoal(options, &[part], sides[side], &image, report).await?;
            stats::merge(&mut all[side], series);
        }
    }
    if options.wants(Part::Start) {
        let programs = sides.map(|(_, program)| program);
        let measured = Box::pin(start_of_two_builds(options, programs, &image, &mut all));
        if let Err(error) = measured.await {
            report.note(format!("container start: {error:#}"));
        }
    }

    let [theirs, ours] = all;
    report.compare("baseline", &ours, &theirs);
    Ok(())
}

/// Runs `parts` against a new daemon of the Shoal binary `program`.
async fn shoal(
    options: &Options,
    parts: &[Part],
    (name, program): (&str, &Path),
    image: &[u8],
    report: &mut Report,
) -> Result<Vec<Series>> {
    let dir = options.work.join(name);
    let mut daemon = Daemon::shoal(&dir, program, image).await?;
    let side = (name, options.amounts().shoal);
    let series = measure(options, parts, side, &mut daemon, report).await;
    let ended = daemon.end();
    if let Err(error) = ended.and_then(|()| Ok(fs::remove_dir_all(&dir)?)) {
        report.note(format!("{name}: purge: {error:#}"));
    }
    series
}

/// Runs `parts` against one daemon. Each part's time limit starts with the part; `swarm_time` is that of the services.
async fn measure(
    options: &Options,
    parts: &[Part],
    (name, swarm_time): (&str, Duration),
    daemon: &mut Daemon,
    report: &mut Report,
) -> Result<Vec<Series>> {
    let (amounts, tools) = (options.amounts(), options.tools());
    let mut all = Vec::new();
    for part in parts {
        let (series, failures) = match part {
            Part::Swarm => {
                let plan = swarm::Plan {
                    sizes: amounts.sizes.to_vec(),
                    kills: amounts.kills,
                    poll: amounts.poll,
                    deadline: Deadline::after(swarm_time),
                };
                swarm::measure(daemon, &plan).await
            }
            Part::Containers => {
                let plan = containers::Plan {
                    docker: tools.find("docker")?,
                    compose: tools.find("docker-compose").ok(),
                    samples: amounts.runs,
                    burst: amounts.together,
                    idle: amounts.idle,
                    deadline: Deadline::after(amounts.containers),
                };
                containers::measure(daemon, &plan).await
            }
            Part::Images => {
                let plan = images::Plan {
                    tools: tools.clone(),
                    samples: amounts.transfers,
                    deadline: Deadline::after(amounts.images),
                };
                images::measure(daemon, &plan)
            }
            Part::Start | Part::Network | Part::Paired | Part::Usage => continue,
        };
        all.extend(series);
        for failure in failures {
            report.note(format!("{name}: {failure}"));
        }
    }
    Ok(all)
}

fn start_plan(options: &Options, config: Value) -> Result<start::Plan> {
    let (amounts, tools) = (options.amounts(), options.tools());
    Ok(start::Plan {
        rounds: amounts.rounds,
        burst: amounts.burst,
        bursts: amounts.bursts,
        parallel: vec![1, 2, 4],
        limit: amounts.start,
        dir: options.work.join("start"),
        tools: tools.directory.clone(),
        shoal: options.shoal()?.to_owned(),
        stamp: fs::canonicalize(&options.stamp)
            .with_context(|| format!("find {}", options.stamp.display()))?,
        cstart: options
            .cstart
            .as_ref()
            .map(fs::canonicalize)
            .transpose()
            .context("find the program of --cstart")?,
        supervisor: std::env::current_exe().context("find the path of this program")?,
        busybox: tools.find("busybox")?,
        cgroup: options.cgroup()?.to_owned(),
        config,
    })
}

/// Runs the start cases with each of two programs as the supervisor, and adds to their series.
async fn start_of_two_builds(
    options: &Options,
    programs: [&Path; 2],
    image: &[u8],
    all: &mut [Vec<Series>; 2],
) -> Result<()> {
    let (dir, tools) = (options.work.join("dockerd"), options.tools());
    let mut dockerd = Daemon::dockerd(&dir, &tools, options.cgroup()?, image).await?;
    let mut plan = start_plan(options, dockerd.container_config().await?)?;
    dockerd.end()?;

    for (turn, side) in [0, 1, 1, 0].into_iter().enumerate() {
        eprintln!("bench: container start, {}", programs[side].display());
        plan.dir = options.work.join(format!("start-{turn}"));
        plan.shoal = programs[side].into();
        plan.supervisor = programs[side].into();
        let series = start::measure(&plan).await?.remove(start::OURS);
        stats::merge(&mut all[side], series.unwrap_or_default());
    }
    Ok(())
}

async fn start(options: &Options, config: Value, report: &mut Report) -> Result<()> {
    let mut sides = start::measure(&start_plan(options, config)?).await?;
    let ours = sides.remove(start::OURS).unwrap_or_default();
    for peer in start::PEERS {
        report.peers.push(version(&options.tools(), peer)?);
        report.compare(peer, &ours, &sides.remove(peer).unwrap_or_default());
    }
    if let Some([cold, reference]) = sides.get(start::CSTART).map(Vec::as_slice) {
        report.compare_paired(
            start::CSTART,
            std::slice::from_ref(cold),
            std::slice::from_ref(reference),
        );
    }
    Ok(())
}

/// Returns the first line of `program --version`.
fn version(tools: &Tools, program: &str) -> Result<String> {
    let output = Command::new(tools.find(program)?)
        .arg("--version")
        .envs(tools.environment())
        .output()
        .with_context(|| format!("start {program}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().next().unwrap_or(program);
    Ok(line.replace(" version ", " "))
}
