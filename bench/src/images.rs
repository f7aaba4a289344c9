//! Image cases: build, push to a local registry, and pull. Both sides run the same commands.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};

use crate::{
    deadline::Deadline,
    sandbox::Sandbox,
    stats::{Series, Unit},
    swarm::daemon::{Daemon, Tools},
};

pub(crate) const LAYERS: u32 = 5;
const LAYER_MEBIBYTES: usize = 40;
const FILES: u32 = 10_000;
const REGISTRY: &str = "127.0.0.1:5000";

/// The programs to use and the number of samples to take.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) tools: Tools,
    pub(crate) samples: usize,
    pub(crate) deadline: Deadline,
}

/// Runs every case of `plan` and returns the results and the errors. A failed case keeps the samples taken so far.
pub(crate) fn measure(daemon: &Daemon, plan: &Plan) -> (Vec<Series>, Vec<String>) {
    let millis = |case: &str| Series::new(case, Unit::Millis);
    let mut builds = [
        millis("docker build, ten steps"),
        millis("docker build, nothing changed"),
        millis("docker build, one of 10,000 files changed"),
        millis("docker build, nothing changed, 100 files"),
        millis("native CLI: nothing changed"),
        millis("native CLI: one of 10,000 files changed"),
        millis("native CLI: nothing changed, 100 files"),
    ];
    let size = u64::from(LAYERS) * LAYER_MEBIBYTES as u64;
    let mut transfers = [
        millis(&format!("docker push, {size} MB in {LAYERS} layers")),
        millis(&format!("docker pull, {size} MB in {LAYERS} layers")),
    ];
    let mut failed = Vec::new();
    if let Err(error) = build(daemon, plan, &mut builds) {
        failed.push(format!("docker build: {error:#}"));
    }
    if let Err(error) = transfer(daemon, plan, &mut transfers) {
        failed.push(format!("docker push and pull: {error:#}"));
    }
    (builds.into_iter().chain(transfers).collect(), failed)
}

/// The Docker CLI, or another CLI that takes the same arguments.
pub(crate) struct Docker<'a> {
    program: PathBuf,
    socket: &'a Path,
}

impl<'a> Docker<'a> {
    pub(crate) fn new(socket: &'a Path, tools: &Tools) -> Result<Self> {
        let program = tools.find("docker")?;
        Ok(Self { program, socket })
    }

    /// Runs a command and returns its duration in milliseconds.
    pub(crate) fn run(&self, args: &[&str]) -> Result<f64> {
        let socket = self.socket.display();
        let began = Instant::now();
        let output = Command::new(&self.program)
            .env("DOCKER_HOST", format!("unix://{socket}"))
            .env("DOCKER_BUILDKIT", "1")
            .args(args)
            .stdin(Stdio::null())
            .output()
            .context("start docker")?;
        let took = began.elapsed().as_secs_f64() * 1e3;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "docker {args:?}: {said}");
        Ok(took)
    }
}

/// Measures builds of a Dockerfile that copies many files in one of its last steps.
fn build(daemon: &Daemon, plan: &Plan, series: &mut [Series; 7]) -> Result<()> {
    let docker = Docker::new(daemon.engine.socket(), &plan.tools)?;
    let context = super::containers::directory(daemon, "context")?;
    for number in 0..FILES {
        let directory = context.join(format!("src/{:02}", number % 100));
        if number < 100 {
            fs::create_dir_all(&directory)?;
        }
        let text = format!("{number}\n").repeat(50);
        fs::write(directory.join(format!("{number}.txt")), text)?;
    }
    fs::write(context.join("Dockerfile"), dockerfile())?;
    let place = context.display().to_string();
    let all = ["build", "--quiet", "--tag", "shoal-bench:built"];
    let uncached = [&all[..], &["--no-cache", &place]].concat();
    let cached = [&all[..], &[&place]].concat();
    while plan.deadline.allows(series[0].samples.len(), plan.samples) {
        series[0].samples.push(docker.run(&uncached)?);
    }
    let own = Docker {
        program: daemon.program().unwrap_or(&docker.program).to_owned(),
        socket: docker.socket,
    };
    let mut changes = 0;
    for (client, same, changed) in [(&docker, 1, 2), (&own, 4, 5)] {
        // The first build absorbs leftover work from the previous build.
        client.run(&cached)?;
        while plan
            .deadline
            .allows(series[same].samples.len(), plan.samples)
        {
            series[same].samples.push(client.run(&cached)?);
        }
        while plan
            .deadline
            .allows(series[changed].samples.len(), plan.samples)
        {
            changes += 1;
            fs::write(context.join("src/07/7.txt"), format!("change {changes}\n"))?;
            series[changed].samples.push(client.run(&cached)?);
        }
    }
    for number in 1..100 {
        fs::remove_dir_all(context.join(format!("src/{number:02}")))?;
    }
    for (client, few) in [(&docker, 3), (&own, 6)] {
        client.run(&cached)?;
        while plan
            .deadline
            .allows(series[few].samples.len(), plan.samples)
        {
            series[few].samples.push(client.run(&cached)?);
        }
    }
    Ok(())
}

fn dockerfile() -> String {
    let early = (1..=4).map(|step| format!("RUN echo {step} > /tmp/{step}\n"));
    let early: String = early.collect();
    format!(
        "FROM shoal-bench:busybox\nENV MODE=release\nWORKDIR /app\n{early}COPY Dockerfile /app/\nCOPY src /app/src\nCMD [\"true\"]\n"
    )
}

fn transfer(daemon: &Daemon, plan: &Plan, series: &mut [Series; 2]) -> Result<()> {
    let docker = Docker::new(daemon.engine.socket(), &plan.tools)?;
    let context = super::containers::directory(daemon, "layers")?;
    let mut copies = Vec::new();
    for number in 0..LAYERS {
        fill(&context.join(format!("layer{number}")), u64::from(number))?;
        copies.push(format!("COPY layer{number} /\n"));
    }
    let file = format!("FROM scratch\n{}CMD [\"none\"]\n", copies.concat());
    fs::write(context.join("Dockerfile"), file)?;
    let name = format!("{REGISTRY}/bench/layers:1");
    docker.run(&[
        "build",
        "--quiet",
        "--tag",
        &name,
        &context.display().to_string(),
    ])?;
    let place = daemon.engine.socket().with_file_name("registry");
    let registry = Registry::start(&daemon.sandbox, &place, REGISTRY, &plan.tools)?;
    while plan.deadline.allows(series[0].samples.len(), plan.samples) {
        registry.empty()?;
        series[0]
            .samples
            .push(docker.run(&["push", "--quiet", &name])?);
    }
    docker.run(&["builder", "prune", "--all", "--force"])?;
    while plan.deadline.allows(series[1].samples.len(), plan.samples) {
        docker.run(&["image", "rm", "--force", &name])?;
        series[1]
            .samples
            .push(docker.run(&["pull", "--quiet", &name])?);
    }
    Ok(())
}

/// Writes the file for one layer. Half of its contents is compressible.
pub(crate) fn fill(path: &Path, seed: u64) -> Result<()> {
    let mut file = BufWriter::new(File::create(path)?);
    let mut state = 0x9e37_79b9_7f4a_7c15 ^ (seed + 1);
    let mut block = [0_u8; 4096];
    for _ in 0..LAYER_MEBIBYTES * 256 {
        for word in block[..2048].chunks_exact_mut(8) {
            // xorshift64
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            word.copy_from_slice(&state.to_le_bytes());
        }
        file.write_all(&block)?;
    }
    file.flush().context("write a layer")
}

/// Debian's `docker-registry`, running in the daemon's sandbox. It cannot outlive the sandbox.
pub(crate) struct Registry {
    process: Child,
    storage: PathBuf,
}

impl Registry {
    /// Starts a registry with its files in `place`. The port of `address` must be 5000.
    pub(crate) fn start(
        sandbox: &Sandbox,
        place: &Path,
        address: &str,
        tools: &Tools,
    ) -> Result<Self> {
        fs::create_dir_all(place).context("create the registry's directory")?;
        let storage = place.join("storage");
        let config = place.join("config.yml");
        let text = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: \"{address}\"}}\n",
            storage.display()
        );
        fs::write(&config, text).context("write the registry's configuration")?;
        let process = Command::new("nsenter")
            .args(["--net", "--mount", "--uts", "--target"])
            .arg(sandbox.init().to_string())
            .arg("--")
            .arg(tools.find("docker-registry")?)
            .arg("serve")
            .arg(&config)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("start nsenter (util-linux)")?;
        let mut registry = Self { process, storage };
        // Check from inside the sandbox, because the registry is not reachable from outside.
        for _ in 0..200 {
            if let Some(status) = registry.process.try_wait()? {
                bail!("docker-registry ended ({status})");
            }
            let port = format!("/proc/{}/net/tcp", registry.process.id());
            let listening = fs::read_to_string(port).unwrap_or_default();
            if listening.contains(":1388 00000000:0000 0A") {
                return Ok(registry);
            }
            thread::sleep(Duration::from_millis(20));
        }
        bail!("docker-registry is not listening")
    }

    /// Deletes all images from the registry, so that the next push uploads every layer.
    fn empty(&self) -> Result<()> {
        match fs::remove_dir_all(&self.storage) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(error).context("empty the registry")
            }
            _ => Ok(()),
        }
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
