//! Three Nomad servers, and real clients whose mock driver starts no program.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Shape;
use crate::{
    cluster::{
        hub::{Hub, within},
        node::Node,
    },
    deadline::Deadline,
    process,
    sandbox::Sandbox,
    swarm::daemon::Tools,
};

const SERVERS: usize = 3;
const LIMIT: Duration = Duration::from_mins(30);
/// Each poll starts Nomad's client program, but costs the servers only a small read.
const POLL: Duration = Duration::from_secs(2);
/// A client creates cgroups that outlive it, and does not start without a place for them.
const HIDE_CGROUPS: &str = "mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/cpuset \
    && echo 0 >/sys/fs/cgroup/cpuset/cpuset.mems";

pub(super) struct Cluster {
    /// The servers, and then the clients. They end before the switch.
    members: Vec<Sandbox>,
    hub: Hub,
    program: PathBuf,
    dir: PathBuf,
}

impl Cluster {
    pub(super) async fn start(tools: &Tools, dir: &Path, clients: usize) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let mut cluster = Self {
            members: Vec::new(),
            hub: Hub::new()?,
            program: tools.find("nomad")?,
            dir: dir.to_owned(),
        };
        for number in 0..SERVERS + clients {
            cluster.boot(number)?;
        }

        let is_ready = |node: &Value| {
            node["Status"] == "ready" && node["Drivers"]["mock_driver"]["Healthy"] == true
        };
        let count = |nodes: &[Value]| nodes.iter().filter(|node| is_ready(node)).count();
        cluster
            .wait("/v1/nodes", Duration::from_mins(2), count, clients)
            .await?;
        Ok(cluster)
    }

    /// Starts the tasks of `shape`, and returns the CPU time of the servers.
    pub(super) async fn create(&self, shape: Shape) -> Result<Duration> {
        let before = process::exact_time(&self.servers());
        for number in 0..shape.services {
            let file = self.dir.join("job.json");
            fs::write(
                &file,
                job(&format!("s{number}"), shape.replicas).to_string(),
            )?;
            self.command(&["job", "run", "-detach", "-json", &file.to_string_lossy()])
                .await?;
        }

        let running = |job: &Value| {
            usize::try_from(job["JobSummary"]["Summary"]["tasks"]["Running"].as_u64()?).ok()
        };
        let count = |jobs: &[Value]| jobs.iter().filter_map(running).sum();
        self.wait("/v1/jobs", LIMIT, count, shape.tasks()).await?;
        Ok(process::exact_time(&self.servers()).saturating_sub(before))
    }

    /// Returns the highest RSS that each server has had, in MiB.
    pub(super) fn peak_memory(&self) -> Vec<f64> {
        self.servers().into_iter().map(process::peak_rss).collect()
    }

    pub(super) async fn version(&self) -> Result<String> {
        let text = self.command(&["version"]).await?;
        Ok(text.lines().next().unwrap_or("Nomad").to_owned())
    }

    fn boot(&mut self, number: usize) -> Result<()> {
        let (own, name) = (self.dir.join(number.to_string()), Node::hostname(number));
        let file = self.dir.join(format!("{name}.json"));
        fs::write(&file, config(number, &own.join("data")).to_string())?;

        let nice = if number < SERVERS { "0" } else { "19" };
        let environment = [
            ("SANDBOX_NAME", name.as_str()),
            ("SANDBOX_NICE", nice),
            ("SANDBOX_SETUP", HIDE_CGROUPS),
        ];
        let environment = environment.map(|(key, value)| (key.into(), value.into()));
        let args: [OsString; 3] = ["agent".into(), "-config".into(), file.into()];

        let sandbox = Sandbox::start(&own, &self.program, &args, &environment)?;
        self.hub.plug(number, sandbox.init())?;
        self.members.push(sandbox);
        Ok(())
    }

    fn servers(&self) -> Vec<u32> {
        let pids = self.members[..SERVERS]
            .iter()
            .filter_map(|server| server.daemon().ok());
        pids.map(|pid| pid.as_raw().cast_unsigned()).collect()
    }

    /// Waits until `count` of the list at `path` reaches `goal`.
    async fn wait(
        &self,
        path: &str,
        limit: Duration,
        count: impl Fn(&[Value]) -> usize,
        goal: usize,
    ) -> Result<()> {
        let limit = Deadline::after(limit);
        loop {
            sleep(POLL).await;
            let text = self
                .command(&["operator", "api", path])
                .await
                .unwrap_or_default();
            let reached = count(&serde_json::from_str::<Vec<Value>>(&text).unwrap_or_default());
            if reached >= goal {
                return Ok(());
            }

            let logs = || {
                [0, SERVERS]
                    .map(|at| self.members[at].log_tail())
                    .join("\n")
            };
            ensure!(
                !limit.passed(),
                "{path} of Nomad shows {reached} of {goal}:\n{}",
                logs()
            );
        }
    }

    /// Runs Nomad's client program in the switch's namespace, and returns its output.
    async fn command(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.program);
        command.args(args).env_clear();
        command.env("NOMAD_ADDR", format!("http://{}:4646", Hub::address(0)));

        let running = within(self.hub.pid(), move || command.output())?;
        let joined = tokio::task::spawn_blocking(move || running.join()).await?;
        let output = joined
            .map_err(|_| anyhow!("a thread has panicked"))??
            .context("start nomad")?;
        ensure!(
            output.status.success(),
            "nomad {args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Returns the configuration of a member. It contacts nothing but the other members.
fn config(number: usize, data: &Path) -> Value {
    let servers: Vec<String> = (0..SERVERS)
        .map(|server| Hub::address(server).to_string())
        .collect();
    json!({
        "data_dir": data,
        "bind_addr": Hub::address(number),
        "log_level": "warn",
        "disable_update_check": true,
        "consul": { "auto_advertise": false, "server_auto_join": false, "client_auto_join": false },
        "server": {
            "enabled": number < SERVERS,
            "bootstrap_expect": SERVERS,
            "server_join": { "retry_join": servers, "retry_interval": "1s" },
            // The clients share the servers' CPUs. Replacing their tasks would add to the servers' work.
            "heartbeat_grace": "30m",
        },
        "client": {
            "enabled": number >= SERVERS,
            "servers": servers,
            "network_interface": "eth0",
            "cpu_total_compute": 1_000_000,
            "memory_total_mb": 1_000_000,
            "gc_max_allocs": 100_000,
            "options": {
                "driver.allowlist": "mock_driver",
                "fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean,consul,vault",
            },
        },
    })
}

fn job(name: &str, replicas: usize) -> Value {
    json!({ "Job": {
        "ID": name,
        "TaskGroups": [{
            "Name": "tasks",
            "Count": replicas,
            // Without a deployment, the servers do not track the health of the tasks.
            "Update": { "MaxParallel": 0 },
            "EphemeralDisk": { "SizeMB": 10 },
            "Tasks": [{
                "Name": "task",
                "Driver": "mock_driver",
                "Config": { "run_for": "24h" },
                "Resources": { "CPU": 1, "MemoryMB": 10 },
                "LogConfig": { "Disabled": true, "MaxFiles": 1, "MaxFileSizeMB": 1 },
            }],
        }],
    }})
}
