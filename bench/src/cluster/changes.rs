//! What a small change costs in a large shipped directory, a large repository and a large volume.

use std::{fs, time::Duration};

use anyhow::Result;
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike as _,
};
use serde_json::json;

use super::{
    Plan,
    hub::Hub,
    machines::{IMAGE, Machines},
    node::Side,
    shell::Shell,
};
use crate::{
    process,
    report::Report,
    stats::{Series, Unit},
};

const LIMIT: Duration = Duration::from_mins(5);
const CHANGE: &str = "date +%s%N >files/changed";
const COMMIT: &str =
    "git add .; git -c user.name=Bench -c user.email=bench@example.com commit -qm Release";

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let dir = plan.dir.join("changes");
    let mut machines = Machines::form(side, &dir, 1, 1, &plan.image).await?;
    let shell = Shell::new(plan, &mut machines.nodes[0], &dir.join("work"), LIMIT)?;
    let rounds = if plan.quick { 3 } else { 7 };
    let mut site = Site {
        machines,
        shell,
        rounds,
    };

    let mut tiny = Vec::new();
    for (mount, kind) in [
        ("./files:/files:ro", "read-only"),
        ("./files:/files", "writable"),
    ] {
        for (count, size) in [(1, 1), (2000, 100 << 10), (30_000, 7 << 10)] {
            let case = format!("one of {count} files changed in a {kind} directory");
            let name = format!("{kind}-{count}");
            site.create(plan, &name, &[mount], (count, size)).await?;
            let deploy = format!("cd {name}; shoal deploy --yes");
            site.shell.run(&deploy).await?;
            let change = format!("cd {name}; {CHANGE}");
            let series = site.sample(&case, &change, &deploy).await?;
            // A node also examines the writable copies of other projects.
            let remove = format!("shoal project -p {name} rm --volumes --yes");
            site.shell.run(&remove).await?;
            compare(report, series, &mut tiny, count == 1);
        }
    }

    let serve = "git daemon --detach --export-all --base-path=. >/dev/null 2>&1";
    site.shell.run(serve).await?;
    for count in [1, 20_000] {
        let case = format!("one of {count} files changed in a followed repository");
        let (name, server) = (format!("followed-{count}"), Hub::address(0));
        site.create(plan, &name, &[], (count, 3 << 10)).await?;
        site.shell.run(&format!(
            "cd {name}; git init -qb main; git config gc.auto 0; {COMMIT}; git gc -q
            shoal project follow git://{server}/{name}#main --interval 1h --allow image=shoal-bench --yes"
        )).await?;
        let change =
            format!("cd {name}; {CHANGE}; sed -i \"s/sleep /sleep 1/\" compose.yaml; {COMMIT}");
        let series = site
            .sample(&case, &change, &format!("shoal project -p {name} sync"))
            .await?;
        compare(report, series, &mut tiny, count == 1);
    }

    site.back_up(plan, report).await
}

/// The first size of each kind becomes the peer of the others.
fn compare(report: &mut Report, mut series: Vec<Series>, tiny: &mut Vec<Series>, is_first: bool) {
    if is_first {
        return std::mem::swap(tiny, &mut series);
    }
    for (peer, own) in tiny.iter_mut().zip(&series) {
        peer.case.clone_from(&own.case);
    }
    report.compare("one file", &series, tiny);
}

struct Site {
    machines: Machines,
    shell: Shell,
    rounds: usize,
}

impl Site {
    /// Writes a project with one task on the worker, and `count` files of `size` random bytes.
    async fn create(
        &self,
        plan: &Plan,
        name: &str,
        mounts: &[&str],
        (count, size): (u32, u32),
    ) -> Result<()> {
        let total = count * size;
        self.shell.run(&format!(
            "mkdir -p {name}/files; head -c {total} /dev/urandom | split -a 5 -b {size} - {name}/files/"
        )).await?;

        let mut project = json!({"services": {"web": {
            "image": IMAGE,
            "command": "sleep 1000",
            "restart": "always",
            "stop_signal": "SIGKILL",
            "volumes": mounts,
            "deploy": {
                "update_config": {"monitor": "100ms"},
                "placement": {"constraints": ["node.role==worker"]},
            },
        }}});
        if let Some(mount) = mounts.first() {
            let kind = match mount.rsplit(':').next() {
                Some("ro") => "files",
                Some("/data") => "data",
                _ => "replace",
            };
            project["x-shoal-mounts"] = json!({ "./files": kind });
        }
        let path = plan.dir.join(format!("changes/work/{name}/compose.yaml"));
        Ok(fs::write(path, format!("{project:#}"))?)
    }

    async fn back_up(&mut self, plan: &Plan, report: &mut Report) -> Result<()> {
        self.create(plan, "stored", &["./files:/data"], (300, 1 << 20))
            .await?;
        let restic = "RESTIC_PASSWORD=bench restic --quiet --repo bare";
        let (ours, theirs) = (
            "shoal backup run stored",
            format!("{restic} backup stored/files"),
        );
        self.shell
            .run(&format!(
                "(cd stored; shoal deploy --yes); mkdir backups
            shoal backup init $PWD/backups --recovery-file backups.key; shoal backup run
            {restic} init; {theirs}"
            ))
            .await?;

        let case = "backup of an unchanged volume of 300 MiB";
        let ours = self.sample(case, "true", ours).await?;
        report.compare("restic", &ours, &self.sample(case, "true", &theirs).await?);
        Ok(())
    }

    /// Runs `change` and then `command` in each round, and measures the latter.
    async fn sample(&mut self, case: &str, change: &str, command: &str) -> Result<Vec<Series>> {
        eprintln!("bench: {case}");
        let kinds = [
            ("time", Unit::Seconds),
            ("CPU time", Unit::Seconds),
            ("written", Unit::Mebibytes),
        ];
        let mut series = kinds.map(|(name, unit)| Series::new(format!("{case}: {name}"), unit));
        for _ in 0..self.rounds {
            self.shell.run(&format!("{change}; sync; sleep 1")).await?;
            let (before, began) = (self.counters()?, std::time::Instant::now());
            self.shell.run(command).await?;
            let (seconds, after) = (began.elapsed().as_secs_f64(), self.counters()?);

            let values = [seconds, after.0 - before.0, after.1 - before.1];
            for (series, value) in series.iter_mut().zip(values) {
                series.samples.push(value);
            }
        }
        Ok(series.into())
    }

    /// Returns the CPU seconds of the nodes and the commands, and the MiB that the nodes have written.
    fn counters(&mut self) -> Result<(f64, f64)> {
        let mut pids = Vec::new();
        for node in &mut self.machines.nodes {
            let init = node.sandbox()?.init();
            pids.extend(process::in_namespace_of(init)?.into_iter().chain([init]));
        }

        let commands = getrusage(UsageWho::RUSAGE_CHILDREN)?;
        let commands = (commands.user_time() + commands.system_time()).num_microseconds();
        let cpu = process::cpu_time_of(&pids)
            + process::children_time(&pids)
            + Duration::from_micros(commands.try_into()?);
        Ok((cpu.as_secs_f64(), process::written_mebibytes(&pids)))
    }
}
