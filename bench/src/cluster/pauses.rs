//! The pauses of a directory's backup and move, and of a restore point on three nodes.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{
    Plan,
    machines::Machines,
    millis,
    node::Side,
    storage::Site,
    tasks,
    volume::{beats, longest_pause},
};
use crate::{
    report::Report,
    stats::{Series, Unit},
};

/// Records the host's uptime, so that a pause appears as a gap.
const WRITER: &str =
    "while true; do read uptime idle </proc/uptime; echo $uptime >>/data/beats; sleep 0.01; done";
const FILES_PER_DIRECTORY: u64 = 500;
/// 200,000 files of this size have 4 GiB.
const FILE_SIZE: u64 = 21_475;

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let machines = Machines::form(side, &plan.dir.join("pauses"), 1, 2, &plan.image).await?;
    let mut site = Site {
        plan,
        machines,
        via: 0,
    };

    report.compare("", &[points(&mut site).await?], &[]);
    directory(&mut site, report).await
}

async fn points(site: &mut Site<'_>) -> Result<Series> {
    let mut volumes = Vec::new();
    for node in 0..3 {
        let name = format!("app_{node}");
        start_writer(&site.machines, &name, Some(node)).await?;
        volumes.push(data(&mut site.machines, node, &name)?);
    }

    let mut pauses = Series::new("restore point on three nodes: longest pause", Unit::Millis);
    for _ in 0..if site.plan.quick { 3 } else { 20 } {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let before: Vec<_> = volumes.iter().map(|data| beats(data).len()).collect();
        let point = site
            .machines
            .engine(0)
            .post("/swarm/stacks/app/points", &json!({}))
            .await?;
        ensure!(
            point["Volumes"][2].is_string(),
            "the point is incomplete: {point}"
        );

        let mut longest = 0_f64;
        for (data, before) in volumes.iter().zip(before) {
            longest = longest.max(longest_pause(data, before).await?);
        }
        pauses.samples.push(longest * 1e3);
    }

    site.shoal("stack rm --volumes --yes app")?;
    Ok(pauses)
}

async fn directory(site: &mut Site<'_>, report: &mut Report) -> Result<()> {
    let (count, trials) = if site.plan.quick {
        (5000, 1)
    } else {
        (200_000, 3)
    };
    let mut home = start_writer(&site.machines, "uploads", None).await?;
    fill(&data(&mut site.machines, home, "uploads")?, count)?;
    let target = site.plan.dir.join("pauses/backups");
    fs::create_dir(&target)?;
    site.shoal(&format!(
        "backup init {0} --recovery-file {0}.key",
        target.display()
    ))?;

    let series = |kind| {
        Series::new(
            format!("{count} unchanged files: pause of a {kind}"),
            Unit::Millis,
        )
    };
    let (mut pauses, mut limits) = (
        ["backup", "move"].map(series),
        ["backup", "move"].map(series),
    );
    for (index, is_move) in [false, true].into_iter().enumerate() {
        if is_move {
            site.shoal("backup off")?;
        }
        for _ in 0..trials {
            let source = data(&mut site.machines, home, "uploads")?;
            let limit = 2 * find(&source)?.min(find(&source)?) + Duration::from_secs(1);
            limits[index].samples.push(millis(limit));

            let before = beats(&source).len();
            if is_move {
                home = usize::from(home == 0);
                site.shoal(&format!("volume move uploads node{}", home + 1))?;
            } else {
                site.shoal("backup run uploads")?;
            }
            let pause = longest_pause(&data(&mut site.machines, home, "uploads")?, before).await?;
            pauses[index].samples.push(pause * 1e3);
        }
    }
    report.compare("2 × find + 1 s", &pauses, &limits);
    Ok(())
}

/// Starts a service with a volume of the same name, and returns its node. With `protected_on`, it
/// belongs to the stack `app`.
async fn start_writer(
    machines: &Machines,
    name: &str,
    protected_on: Option<usize>,
) -> Result<usize> {
    let mut spec = tasks::sleepers(name, &machines.image, 1);
    let mut mount = json!({ "Type": "volume", "Source": name, "Target": "/data" });
    if let Some(node) = protected_on {
        let stack = "com.docker.stack.namespace";
        spec["Labels"] = json!({ stack: "app" });
        spec["TaskTemplate"]["Placement"]["Constraints"] =
            json!([format!("node.id=={}", machines.nodes[node].id)]);
        mount["VolumeOptions"]["Labels"] = json!({ stack: "app", "shoal.protect": "true" });
    }
    let container = &mut spec["TaskTemplate"]["ContainerSpec"];
    container["Command"] = json!(["sh", "-c", WRITER]);
    container["Mounts"] = json!([mount]);

    let mut engine = machines.engine(0);
    engine.post("/services/create", &spec).await?;
    let running = tasks::wait_running(&mut engine, name, 1).await?;
    let home = machines
        .nodes
        .iter()
        .position(|node| running[0]["NodeID"] == node.id);
    home.context("the task's node is unknown")
}

/// An image is mounted only in its node's namespace.
fn data(machines: &mut Machines, node: usize, volume: &str) -> Result<PathBuf> {
    let node = &mut machines.nodes[node];
    let path = node
        .engine
        .socket()
        .with_file_name(format!("data/volumes/{volume}/_data"));
    Ok(format!("/proc/{}/root{}", node.sandbox()?.init(), path.display()).into())
}

fn fill(data: &Path, count: u64) -> io::Result<()> {
    let random = File::open("/dev/urandom")?;
    for number in 0..count {
        let directory = data.join((number / FILES_PER_DIRECTORY).to_string());
        fs::create_dir_all(&directory)?;
        let mut file = File::create(directory.join(number.to_string()))?;
        io::copy(&mut (&random).take(FILE_SIZE), &mut file)?;
    }
    nix::unistd::sync();
    Ok(())
}

fn find(data: &Path) -> Result<Duration> {
    let began = Instant::now();
    let status = Command::new("find")
        .arg(data)
        .stdout(Stdio::null())
        .status()?;
    ensure!(status.success(), "find failed");
    Ok(began.elapsed())
}
