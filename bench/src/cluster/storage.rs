//! Backs up, restores, replicates and fails over a PostgreSQL database of 1.2 GiB.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::time::sleep;

use super::{Plan, machines::Machines, node::Side, tasks};
use crate::{
    deadline::Deadline,
    process,
    report::Report,
    stats::{Series, Unit},
    swarm::daemon::text,
};

const LIMIT: Duration = Duration::from_mins(10);
const POLL: Duration = Duration::from_millis(100);
const VOLUME: &str = "/swarm/volumes/db";
const MOUNT: &str = "source=db,target=/data,volume-label=shoal.protect=true";
const POSTGRES: &str = "mkdir -p /var/run/postgresql && chown postgres /data /var/run/postgresql
    as='setpriv --reuid postgres --regid postgres --init-groups'
    [ -e /data/PG_VERSION ] || $as initdb --auth trust --no-sync /data
    rm -f /data/postmaster.pid
    exec $as postgres -D /data -c jit=off";

struct Site<'a> {
    plan: &'a Plan,
    machines: Machines,
    /// The node that receives the commands.
    via: usize,
}

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let machines = Machines::managers_only(side, &plan.dir.join("storage"), 3).await?;
    let mut site = Site {
        plan,
        machines,
        via: 0,
    };
    site.create_database().await?;
    site.back_up_and_restore(report).await?;

    let directory = site.peak()?;
    site.protect("copies=1").await?;
    report.compare("directory", &[site.peak()?], &[directory]);

    site.protect("failover=auto").await?;
    report.compare("", &site.replicate().await?, &[]);
    report.compare("", &[site.move_idle().await?], &[]);
    report.compare("", &[site.fail_over().await?], &[]);
    Ok(())
}

impl Site<'_> {
    async fn create_database(&mut self) -> Result<()> {
        let image = std::env::var("POSTGRES_IMAGE").context("POSTGRES_IMAGE")?;
        let env = "ENV PGUSER=postgres PATH=/usr/lib/postgresql/15/bin:/usr/bin:/bin";
        finish(
            self.command("import --change")?
                .args([env, &image, "postgres:bench"])
                .spawn()?,
        )?;

        let create = format!(
            "service create --name db --stop-signal INT --stop-grace-period 1m --mount {} postgres:bench sh -ec",
            mount("engine=directory")
        );
        finish(self.command(&create)?.arg(POSTGRES).spawn()?)?;
        self.first_commit().await?;

        let scale = if self.plan.quick { 5 } else { 45 };
        self.shoal(&format!(
            "exec db.1 pgbench --initialize --quiet --scale {scale}"
        ))?;
        self.shoal("exec db.1 psql -c checkpoint").map(drop)
    }

    async fn back_up_and_restore(&mut self, report: &mut Report) -> Result<()> {
        let directory = self.plan.dir.join("backups");
        fs::create_dir(&directory)?;
        self.shoal(&format!(
            "backup init {0} --recovery-file {0}.key",
            directory.display()
        ))?;
        self.shoal("backup run _cluster")?;

        let home = self.home().await?;
        let data = self.machines.nodes[home]
            .engine
            .socket()
            .with_file_name("data/volumes/db/_data");
        restic(&directory, &["init"])?;
        let bare_backup = restic(&directory, &["backup", &data.to_string_lossy()])?;
        let bare_restore = restic(&directory, &["restore", "latest", "--target", "restored"])?;
        fs::remove_dir_all(directory.join("restored"))?;

        let (whole, upload, backup_memory) = self.observe("backup run db", home).await?;
        let line = format!(
            "volume restore db --from latest --as copy --node node{}",
            home + 1
        );
        let (restore, _, restore_memory) = self.observe(&line, home).await?;
        self.shoal("backup off")?;

        let times = |backup, restore| {
            vec![
                seconds("backup, after the copy", backup),
                seconds("restore", restore),
            ]
        };
        let mut ours = times(upload, restore);
        ours.extend([
            seconds("backup, whole command", whole),
            series(
                "restic's peak RSS",
                Unit::Mebibytes,
                [backup_memory, restore_memory],
            ),
        ]);
        report.compare("restic", &ours, &times(bare_backup, bare_restore));
        Ok(())
    }

    /// Returns a command's duration, the part of it that uploads, and restic's peak memory.
    async fn observe(&mut self, line: &str, node: usize) -> Result<(Duration, Duration, f64)> {
        let (init, mut engine) = (
            self.machines.nodes[node].sandbox()?.init(),
            self.machines.engine(0),
        );
        nix::unistd::sync();
        let (began, mut child) = (Instant::now(), self.command(line)?.spawn()?);
        let (mut upload, mut memory) = (Duration::ZERO, 0_f64);

        while child.try_wait()?.is_none() {
            let polled = Instant::now();
            sleep(2 * POLL).await;
            let pids = ["backup", "restore"].map(|word| process::with_argument(init, word));
            memory = memory.max(process::memory(&pids.concat()).rss);

            let overview = engine.get("/swarm/backups").await?;
            let mut all = overview["Repositories"].as_array().into_iter().flatten();
            if all.any(|one| one["Name"] == "db" && one["Progress"]["Phase"] == "uploading") {
                upload += polled.elapsed();
            }
        }
        finish(child)?;
        Ok((began.elapsed(), upload, memory))
    }

    fn peak(&mut self) -> Result<Series> {
        let mut rates = Vec::new();
        for _ in 0..3 {
            let output = self.shoal("exec db.1 pgbench --no-vacuum --client 4 --time 5")?;
            let rate = output
                .split_once("tps = ")
                .and_then(|(_, rest)| rest.split(' ').next());
            rates.push(rate.context("pgbench printed no rate")?.parse()?);
        }
        Ok(series("peak transactions", Unit::PerSecond, rates))
    }

    async fn protect(&mut self, option: &str) -> Result<()> {
        self.shoal(&format!("service update --mount-add {} db", mount(option)))?;
        self.first_commit().await
    }

    /// Runs 100 transactions per second for four rounds, each of which takes a snapshot.
    async fn replicate(&mut self) -> Result<[Series; 3]> {
        let before = self.wait(is_protected).await?;
        let load = "exec db.1 pgbench -n -c4 --rate 100 --time 40 --log --log-prefix /tmp/log";
        let mut load = self.command(load)?.spawn()?;
        let number = |volume: &Value, field: &str| volume["Replicas"][0][field].as_f64();

        let (mut lags, mut sent) = (Vec::new(), Vec::from_iter(number(&before, "SentBytes")));
        while load.try_wait()?.is_none() {
            let volume = self.wait(|_| true).await?;
            lags.extend(number(&volume, "LagSeconds"));
            sent.extend(number(&volume, "SentBytes"));
            sleep(5 * POLL).await;
        }
        finish(load)?;
        sent.dedup();

        // The third column is the latency in microseconds, from the transaction's scheduled start.
        let log = finish(
            self.command("exec db.1 sh -c")?
                .arg("cat /tmp/log.*")
                .spawn()?,
        )?;
        let latencies = log
            .lines()
            .filter_map(|line| line.split(' ').nth(2)?.parse::<f64>().ok());
        let rounds = sent
            .windows(2)
            .map(|pair| (pair[1] - pair[0]) / f64::from(1 << 20));
        Ok([
            series(
                "commit latency",
                Unit::Millis,
                latencies.map(|micros| micros / 1e3),
            ),
            series("replica lag", Unit::Seconds, lags),
            series("round size", Unit::Mebibytes, rounds),
        ])
    }

    async fn move_idle(&mut self) -> Result<Series> {
        self.shoal("exec db.1 psql -c checkpoint")?;
        let volume = self.wait(is_protected).await?;
        let replica = text(&volume["Replicas"][0]["Node"]["ID"]);
        self.shoal(&format!("volume move --detach db {replica}"))?;

        self.wait(|volume| !matches!(text(&volume["Move"]["Phase"]), "queued" | "copying"))
            .await?;
        let began = Instant::now();
        self.wait(|volume| volume["Home"]["ID"] == replica).await?;
        tasks::wait_running(&mut self.machines.engine(0), "db", 1).await?;
        Ok(seconds("pause of an idle move", began.elapsed()))
    }

    async fn fail_over(&mut self) -> Result<Series> {
        self.first_commit().await?;
        self.wait(is_protected).await?;
        self.shoal("exec db.1 pgbench -n -c4 --rate 100 --time 12")?;
        let home = self.home().await?;
        let id = self.machines.nodes[home].id.clone();
        self.via = (home + 1) % 3;

        let began = Instant::now();
        self.machines.nodes[home].cut_power(&self.machines.hub)?;
        self.wait(|volume| volume["Home"]["ID"] != id).await?;
        self.first_commit().await?;
        let elapsed = began.elapsed();

        // Only a running node is purged.
        self.machines.nodes[home].boot(&self.machines.hub)?;
        self.machines.nodes[home].answers().await?;
        Ok(seconds("power loss → first commit", elapsed))
    }

    async fn first_commit(&mut self) -> Result<()> {
        let limit = Deadline::after(LIMIT);
        loop {
            let sql = "create table probe (); drop table probe";
            let result = finish(self.command("exec db.1 psql -c")?.arg(sql).spawn()?);
            if result.is_ok() || limit.passed() {
                return result.map(drop);
            }
            sleep(POLL).await;
        }
    }

    async fn home(&self) -> Result<usize> {
        let volume = self.wait(|_| true).await?;
        let mut nodes = self.machines.nodes.iter();
        nodes
            .position(|node| volume["Home"]["ID"] == node.id)
            .context("the volume has no home")
    }

    async fn wait(&self, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        let limit = Deadline::after(LIMIT);
        loop {
            let volume = self.machines.engine(self.via).get(VOLUME).await;
            if volume.as_ref().is_ok_and(&condition) {
                return volume;
            }
            ensure!(
                !limit.passed(),
                "timed out waiting for the volume: {volume:?}"
            );
            sleep(POLL).await;
        }
    }

    fn shoal(&mut self, line: &str) -> Result<String> {
        finish(self.command(line)?.spawn()?).with_context(|| format!("shoal {line}"))
    }

    fn command(&mut self, line: &str) -> Result<Command> {
        let node = &mut self.machines.nodes[self.via];
        let mut command = Command::new("nsenter");
        command
            .args(["--net", "--target", &node.sandbox()?.init().to_string()])
            .arg(&self.plan.shoal)
            .arg(format!("--host=unix://{}", node.engine.socket().display()))
            .args(line.split(' '));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(command)
    }
}

fn mount(option: &str) -> String {
    [MOUNT, "backup=off", option].join(",volume-label=shoal.protect.")
}

fn is_protected(volume: &Value) -> bool {
    let replica = &volume["Replicas"][0];
    let is_current = replica["LagSeconds"].as_u64().is_some_and(|lag| lag < 5);
    volume["FailoverArmed"] == true && replica["State"] == "eligible" && is_current
}

/// Runs restic on a repository in `directory`, and returns the time until its writes are flushed.
fn restic(directory: &Path, args: &[&str]) -> Result<Duration> {
    let mut command = Command::new("restic");
    command
        .args(["--quiet", "--no-cache", "--repo", "bare"])
        .args(args);
    command
        .env("RESTIC_PASSWORD", "bench")
        .current_dir(directory);

    nix::unistd::sync();
    let began = Instant::now();
    finish(
        command
            .stdout(Stdio::null())
            .spawn()
            .context("start restic")?,
    )?;
    nix::unistd::sync();
    Ok(began.elapsed())
}

fn finish(child: Child) -> Result<String> {
    let output = child.wait_with_output()?;
    ensure!(
        output.status.success(),
        "{}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

fn series(case: &str, unit: Unit, samples: impl IntoIterator<Item = f64>) -> Series {
    let mut series = Series::new(format!("PostgreSQL: {case}"), unit);
    series.samples.extend(samples);
    series
}

fn seconds(case: &str, time: Duration) -> Series {
    series(case, Unit::Seconds, [time.as_secs_f64()])
}
