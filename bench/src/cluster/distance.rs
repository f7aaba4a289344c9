//! Transfers between two nodes with a round trip of 50 ms, compared with one TCP stream.

use std::{
    fs::File,
    io::{self, Read as _},
    net::{TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};

use super::{Plan, hub::Hub, machines::Machines, node::Side, tasks, volume::socket};
use crate::{
    deadline::Deadline,
    report::Report,
    stats::{Series, Unit, per_second},
    swarm::daemon::text,
};

const ONE_WAY: Duration = Duration::from_millis(25);
const LIMIT: Duration = Duration::from_mins(5);
/// The manager has the data, and the worker receives it.
const MANAGER: usize = 0;
const WORKER: usize = 1;

struct Site {
    machines: Machines,
    mebibytes: usize,
}

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let machines = Machines::form(side, &plan.dir.join("distance"), 1, 1, &plan.image).await?;
    machines.hub.move_away(&[WORKER], ONE_WAY)?;
    let mut site = Site {
        machines,
        mebibytes: if plan.quick { 512 } else { 1024 },
    };

    for case in ["volume move", "image transfer", "replica's full send"] {
        let name = format!("{case} at 50 ms");
        let mut series = [0, 1].map(|_| Series::new(&name, Unit::MebibytesPerSecond));
        for round in 0..if plan.quick { 1 } else { 3 } {
            let name = format!("{}{round}", &case[..5]);
            let took = match case {
                "volume move" => site.move_volume(&name).await?,
                "image transfer" => site.send_image(&name, &plan.image).await?,
                _ => site.add_replica(&name).await?,
            };
            site.remove(&name).await?;

            for (series, took) in series.iter_mut().zip([took, site.send_plain()?]) {
                series.samples.push(per_second(site.mebibytes, took));
            }
        }
        report.compare_paired("one TCP stream", &series[..1], &series[1..]);
    }
    Ok(())
}

impl Site {
    /// Returns the time of the pass that copies the data.
    async fn move_volume(&mut self, name: &str) -> Result<Duration> {
        self.create_volume(name, json!({})).await?;
        let worker = &self.machines.nodes[WORKER].id;
        let path = format!("/swarm/volumes/{name}/move?node={worker}");

        let began = Instant::now();
        self.machines
            .engine(MANAGER)
            .post(&path, &json!({}))
            .await?;
        let phase = |volume: &Value| matches!(text(&volume["Move"]["Phase"]), "queued" | "copying");
        self.wait(name, |volume| !phase(volume)).await?;
        let took = began.elapsed();

        let moved = self.wait(name, |volume| volume["Move"].is_null()).await?;
        ensure!(moved["Home"]["ID"] == **worker, "the move failed: {moved}");
        Ok(took)
    }

    /// Returns the time until a task of a new image with one layer runs on the worker.
    async fn send_image(&mut self, name: &str, base: &[u8]) -> Result<Duration> {
        let mut archive = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(self.bytes());
        header.set_mode(0o644);
        let random = File::open("/dev/urandom")?.take(self.bytes());
        archive.append_data(&mut header, "random", random)?;
        // Leave out the end marker, so that the files of the base follow.
        let mut layer = std::mem::take(archive.get_mut());
        layer.extend_from_slice(base);

        let mut engine = self.machines.engine(MANAGER);
        let import = format!("/images/create?fromSrc=-&repo={name}&tag=1");
        engine.post_tar(&import, layer).await?;
        let image = engine.get(&format!("/images/{name}:1/json")).await?;
        let mut spec = tasks::sleepers(name, &format!("{name}:1@{}", text(&image["Id"])), 1);
        let constraint = format!("node.id=={}", self.machines.nodes[WORKER].id);
        spec["TaskTemplate"]["Placement"] = json!({"Constraints": [constraint]});
        nix::unistd::sync();

        let began = Instant::now();
        engine.post("/services/create", &spec).await?;
        tasks::wait_running(&mut engine, name, 1).await?;
        Ok(began.elapsed())
    }

    /// Returns the time until the first replica of a volume has all its data.
    async fn add_replica(&mut self, name: &str) -> Result<Duration> {
        let labels = |copies: &str| json!({"shoal.protect": "true", "shoal.protect.backup": "off", "shoal.protect.copies": copies});
        self.create_volume(name, labels("1")).await?;
        self.update(name, |task| {
            task["ContainerSpec"]["Mounts"][0]["VolumeOptions"]["Labels"] = labels("2");
        })
        .await?;

        let began = Instant::now();
        let has_data = |volume: &Value| volume["Replicas"][0]["LagSeconds"].is_u64();
        self.wait(name, has_data).await?;
        Ok(began.elapsed())
    }

    /// Creates a service whose volume has random data on the manager.
    async fn create_volume(&mut self, name: &str, labels: Value) -> Result<()> {
        let fill = format!(
            "[ -e /data/done ] || head -c {} /dev/urandom >/data/random
            busybox sync; : >/data/done; exec sleep 1000000",
            self.bytes()
        );
        let mut spec = tasks::sleepers(name, &self.machines.image, 1);
        spec["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.role==manager"]});
        let container = &mut spec["TaskTemplate"]["ContainerSpec"];
        container["Command"] = json!(["sh", "-c", fill]);
        container["Healthcheck"] = json!({
            "Test": ["CMD", "cat", "/data/done"], "Interval": 200_000_000, "Retries": 1000,
        });
        container["Mounts"] = json!([
            {"Type": "volume", "Source": name, "Target": "/data", "VolumeOptions": {"Labels": labels}},
        ]);

        let mut engine = self.machines.engine(MANAGER);
        engine.post("/services/create", &spec).await?;
        tasks::wait_running(&mut engine, name, 1).await?;
        self.update(name, |task| task["Placement"] = json!({}))
            .await
    }

    async fn update(&self, name: &str, change: impl FnOnce(&mut Value)) -> Result<()> {
        let (mut engine, path) = (self.machines.engine(MANAGER), format!("/services/{name}"));
        let mut service = engine.get(&path).await?;
        change(&mut service["Spec"]["TaskTemplate"]);

        let path = format!("{path}/update?version={}", service["Version"]["Index"]);
        engine.post(&path, &service["Spec"]).await.map(drop)
    }

    async fn wait(&self, name: &str, is_done: impl Fn(&Value) -> bool) -> Result<Value> {
        let (mut engine, limit) = (self.machines.engine(MANAGER), Deadline::after(LIMIT));
        loop {
            let volume = engine.get(&format!("/swarm/volumes/{name}")).await?;
            if is_done(&volume) {
                return Ok(volume);
            }

            ensure!(!limit.passed(), "timed out waiting for {volume}");
            tokio::time::sleep(tasks::POLL).await;
        }
    }

    async fn remove(&mut self, name: &str) -> Result<()> {
        let path = format!("/services/{name}");
        self.machines.engine(MANAGER).delete(&path).await?;
        tasks::gone(&mut self.machines, name).await?;
        nix::unistd::sync();
        Ok(())
    }

    /// Sends as many bytes from memory over a new connection, and discards them.
    fn send_plain(&mut self) -> Result<Duration> {
        let bind = || TcpListener::bind((Hub::address(WORKER), 0));
        let listener = socket(&mut self.machines, WORKER, bind)?;
        let (address, bytes) = (listener.local_addr()?, self.bytes());

        let began = Instant::now();
        let connect = move || TcpStream::connect(address);
        let output = socket(&mut self.machines, MANAGER, connect)?;
        let mut output = io::BufWriter::with_capacity(1 << 20, output);
        let sender = thread::spawn(move || io::copy(&mut io::repeat(0).take(bytes), &mut output));
        let mut input = io::BufReader::with_capacity(1 << 20, listener.accept()?.0);
        let received = io::copy(&mut input, &mut io::sink())?;
        let took = began.elapsed();

        sender
            .join()
            .map_err(|_| anyhow!("the thread panicked"))??;
        ensure!(received == bytes, "received {received} of {bytes} bytes");
        Ok(took)
    }

    fn bytes(&self) -> u64 {
        (self.mebibytes as u64) << 20
    }
}
