//! Moves a 1 GiB volume while its service writes, and sends the same files with `tar` over the same link.

use std::{
    fs, io,
    net::{TcpListener, TcpStream},
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::json;

use super::{
    hub::{Hub, within},
    machines::Machines,
    millis,
    tasks::{self, POLL},
};
use crate::{
    deadline::Deadline,
    stats::{Series, Unit},
    swarm::daemon::text,
};

const NAME: &str = "moved";
const COPY: &str = "1 GiB volume: copy, flushed";
const PAUSE: &str = "1 GiB volume: pause of the service";
const WHOLE: &str = "1 GiB volume: whole move, verified";
const LIMIT: Duration = Duration::from_mins(5);
/// Creates 16 files of 64 MiB. Then it overwrites random 8 KiB pages, and records the host's uptime after each write.
const WRITER: &str = "cd /data
    [ -e beats ] || for i in $(busybox seq 0 15); do head -c 67108864 /dev/urandom > $i; done
    while true; do
        busybox dd if=/dev/urandom of=$((RANDOM % 16)) bs=8k count=1 seek=$((RANDOM % 8192)) conv=notrunc 2>/dev/null
        read uptime idle < /proc/uptime; echo $uptime >> beats; sleep 0.02
    done";

/// Returns Shoal's series, and the series of `tar`.
pub(super) async fn measure(machines: &mut Machines, trials: usize) -> Result<[Vec<Series>; 2]> {
    let [mut copy, mut pause, mut whole, mut tar] =
        [COPY, PAUSE, WHOLE, COPY].map(|case| Series::new(case, Unit::Millis));
    let leader = machines.settled().await?;
    let mut engine = machines.engine(leader);
    let mut spec = tasks::sleepers(NAME, &machines.image, 1);
    let container = &mut spec["TaskTemplate"]["ContainerSpec"];
    container["Command"] = json!(["sh", "-c", WRITER]);
    container["Mounts"] = json!([{ "Type": "volume", "Source": NAME, "Target": "/data" }]);
    engine.post("/services/create", &spec).await?;
    let running = tasks::wait_running(&mut engine, NAME, 1).await?;
    let home = machines
        .nodes
        .iter()
        .position(|node| node.id == text(&running[0]["NodeID"]));
    let mut from = home.context("the task's node is unknown")?;
    longest_pause(&data(machines, from), 0).await?;
    for _ in 0..trials {
        // The leader relays the data. With the leader at one end, the data crosses one link, as it does for `tar`.
        let to = if from == leader {
            (leader + 1) % machines.nodes.len()
        } else {
            leader
        };
        nix::unistd::sync();
        tar.samples.push(millis(send_tar(machines, from, to)?));
        nix::unistd::sync();
        let before = beats(&data(machines, from)).len();
        let began = Instant::now();
        copy.samples
            .push(millis(move_volume(machines, leader, to).await?));
        whole.samples.push(millis(began.elapsed()));
        tasks::wait_running(&mut engine, NAME, 1).await?;
        pause
            .samples
            .push(longest_pause(&data(machines, to), before).await? * 1e3);
        from = to;
    }
    engine.delete(&format!("/services/{NAME}")).await?;
    tasks::gone(machines, NAME).await?;
    for node in &mut machines.nodes {
        node.engine
            .delete(&format!("/volumes/{NAME}?force=1"))
            .await?;
    }
    Ok([vec![copy, pause, whole], vec![tar]])
}

fn data(machines: &Machines, node: usize) -> PathBuf {
    let socket = machines.nodes[node].engine.socket();
    socket.with_file_name(format!("data/volumes/{NAME}/_data"))
}

/// Waits until the move has finished, and returns the duration of the copy that runs beside the task.
async fn move_volume(machines: &Machines, leader: usize, to: usize) -> Result<Duration> {
    let (mut engine, target) = (machines.engine(leader), &machines.nodes[to].id);
    let path = format!("/swarm/volumes/{NAME}");
    let (began, limit) = (Instant::now(), Deadline::after(LIMIT));
    engine
        .post(&format!("{path}/move?node={target}"), &json!({}))
        .await?;
    let mut copied = None;
    while !limit.passed() {
        let volume = engine.get(&path).await?;
        if !matches!(text(&volume["Move"]["Phase"]), "queued" | "copying") {
            let copied = *copied.get_or_insert_with(|| began.elapsed());
            if volume["Move"].is_null() {
                ensure!(
                    text(&volume["Home"]["ID"]) == target,
                    "the move failed: {volume}"
                );
                return Ok(copied);
            }
        }
        tokio::time::sleep(POLL).await;
    }
    bail!("timed out waiting for the move")
}

/// Returns the times of the service's writes, in seconds.
pub(super) fn beats(data: &Path) -> Vec<f64> {
    let lines = fs::read_to_string(data.join("beats")).unwrap_or_default();
    lines.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Waits for the next write. Returns the longest interval between writes in seconds, ignoring the first `skipped` writes.
pub(super) async fn longest_pause(data: &Path, skipped: usize) -> Result<f64> {
    let (before, limit) = (beats(data).len(), Deadline::after(LIMIT));
    while beats(data).len() == before {
        ensure!(!limit.passed(), "the service does not write");
        tokio::time::sleep(POLL).await;
    }
    let beats = beats(data);
    let intervals = beats.windows(2).skip(skipped.saturating_sub(1));
    Ok(intervals.map(|pair| pair[1] - pair[0]).fold(0.0, f64::max))
}

/// Opens a socket in a node's network namespace.
pub(super) fn socket<T: Send + 'static>(
    machines: &mut Machines,
    node: usize,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let opened = within(machines.nodes[node].sandbox()?.init(), open)?.join();
    Ok(opened.map_err(|_| anyhow!("the thread panicked"))???)
}

/// Copies the volume's files over plain TCP, flushes them, and removes them again.
fn send_tar(machines: &mut Machines, from: usize, to: usize) -> Result<Duration> {
    let source = data(machines, from);
    let target = machines.nodes[to].engine.socket().with_file_name("tar");
    fs::create_dir_all(&target)?;
    let bind = move || TcpListener::bind((Hub::address(to), 0));
    let listener = socket(machines, to, bind)?;
    let address = listener.local_addr()?;
    let connect = move || TcpStream::connect(address);
    let output = socket(machines, from, connect)?;
    let (input, _) = listener.accept()?;

    let began = Instant::now();
    let mut pack = Command::new("tar")
        .args(["-c", "-b", "2048", "--warning=no-file-changed", "."])
        .current_dir(source)
        .stdout(OwnedFd::from(output))
        .spawn()?;
    let unpacked = Command::new("tar")
        .args(["-x", "-B", "-b", "2048"])
        .current_dir(&target)
        .stdin(OwnedFd::from(input))
        .status();
    // The status 1 means that a file changed while it was read.
    let packed = pack.wait()?;
    ensure!(
        unpacked?.success() && matches!(packed.code(), Some(0 | 1)),
        "tar failed"
    );
    nix::unistd::syncfs(fs::File::open(&target)?)?;
    let elapsed = began.elapsed();
    fs::remove_dir_all(&target)?;
    Ok(elapsed)
}
