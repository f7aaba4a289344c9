//! Searches 1 GiB of a worker's logs through a manager, and the same file with `grep`.

use std::{
    fs::{self, File},
    io::{BufWriter, Write},
    path::Path,
    process::Command,
    time::Instant,
};

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{Plan, machines::Machines, millis, node::Side, tasks};
use crate::{
    process,
    report::Report,
    stats::{Series, Unit},
    swarm::daemon::text,
};

const NAME: &str = "shop_web";
const LINES_PER_ERROR: usize = 50_000;
/// Each search finds exactly the errors.
const SEARCHES: [(&str, &[&str], &str); 3] = [
    ("a word", &[], "TimeoutError"),
    ("ignoring case", &["-i"], "timeouterror"),
    ("an expression", &[], "(Timeout|Key)Error.* [0-9]+ ms"),
];

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let mut machines = Machines::form(side, &plan.dir.join("logs"), 1, 1, &plan.image).await?;
    let mut manager = machines.engine(0);
    let mut spec = tasks::sleepers(NAME, &machines.image, 1);
    spec["Labels"] = json!({ "com.docker.stack.namespace": "shop" });
    spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.role==worker"] });
    manager.post("/services/create", &spec).await?;

    let running = tasks::wait_running(&mut manager, NAME, 1).await?;
    let id = text(&running[0]["Status"]["ContainerStatus"]["ContainerID"]);
    let container = machines
        .engine(1)
        .get(&format!("/containers/{id}/json"))
        .await?;
    let log = Path::new(text(&container["LogPath"]));
    let mebibytes = if plan.quick { 128 } else { 1024 };
    let errors = fill(log, mebibytes << 20)?;

    let daemons = process::with_argument(machines.nodes[1].sandbox()?.init(), "daemon");
    let daemon = *daemons.first().context("the worker has no daemon")?;
    // Resets the peak of the resident memory.
    fs::write(format!("/proc/{daemon}/clear_refs"), "5")?;
    let before = process::peak_rss(daemon);

    let host = format!("unix://{}", manager.socket().display());
    for (case, flags, pattern) in SEARCHES {
        let mut shoal = Command::new(&plan.shoal);
        shoal
            .args([
                "--host", &host, "project", "-p", "shop", "logs", "--grep", pattern,
            ])
            .args(flags);
        let mut grep = Command::new("grep");
        grep.env("LC_ALL", "C")
            .args(flags)
            .args(["-E", pattern])
            .arg(log);

        let mut ours = Series::new(format!("{mebibytes} MiB of logs: {case}"), Unit::Millis);
        let mut theirs = ours.clone();
        for _ in 0..plan.trials(side, 10, 10) {
            ours.samples.push(time(&mut shoal, errors)?);
            theirs.samples.push(time(&mut grep, errors)?);
        }
        report.compare("grep", &[ours], &[theirs]);
    }

    let mut memory = Series::new(
        format!("{mebibytes} MiB of logs: added memory"),
        Unit::Mebibytes,
    );
    memory.samples.push(process::peak_rss(daemon) - before);
    report.compare("", &[memory], &[]);

    manager.delete(&format!("/services/{NAME}")).await?;
    tasks::gone(&mut machines, NAME).await?;
    Ok(())
}

/// Writes an access log in the format of the container's file, and returns the number of errors.
fn fill(log: &Path, bytes: usize) -> Result<usize> {
    let mut file = BufWriter::with_capacity(1 << 20, File::options().append(true).open(log)?);
    let (mut lines, mut written) = (0_usize, 0);
    while written < bytes {
        lines += 1;
        let (client, size) = (lines % 251, lines % 9973);
        let message = if lines.is_multiple_of(LINES_PER_ERROR) {
            format!("TimeoutError: order {lines} took {size} ms")
        } else {
            format!(
                r#"10.0.1.{client} - - \"GET /orders/{lines}/items HTTP/1.1\" 200 {size} \"Mozilla/5.0 (X11; Linux)\""#
            )
        };
        let entry = format!(
            r#"{{"log":"{message}\n","stream":"stdout","time":"2026-01-01T00:00:00.{lines:09}Z"}}"#
        );
        writeln!(file, "{entry}")?;
        written += entry.len() + 1;
    }
    file.into_inner()?.sync_all()?;
    Ok(lines / LINES_PER_ERROR)
}

fn time(command: &mut Command, expected: usize) -> Result<f64> {
    let began = Instant::now();
    let output = command.output()?;
    let elapsed = began.elapsed();

    let found = String::from_utf8_lossy(&output.stdout).lines().count();
    ensure!(
        output.status.success() && found == expected,
        "{command:?} found {found} of {expected} lines: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(millis(elapsed))
}
