//! Daily commands and the daemon's start, on a node with ten times the history of another.

use std::{
    fs,
    path::PathBuf,
    process::Command,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::{Plan, machines::Machines, millis, node::Side};
use crate::{
    deadline::Deadline,
    report::Report,
    stats::{Series, Unit, order},
};

const COMMANDS: [&str; 2] = ["project logs --tail 10", "status"];
/// The tasks that each deployment's job runs.
const RUNS: usize = 10;
/// Longer than the intervals of the daemon's cleanups.
const SETTLING: Duration = Duration::from_secs(6);

struct Site<'a> {
    plan: &'a Plan,
    machines: Machines,
    project: PathBuf,
}

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    // Even the shorter history fills the lists of tasks and recorded deployments.
    let sizes = if plan.quick { [60, 6] } else { [500, 50] };
    let mut sites = Vec::new();
    for deployments in sizes {
        let dir = plan.dir.join(format!("history-{deployments}"));
        let machines = Machines::form(side, &dir, 1, 0, &plan.image).await?;
        let site = Site {
            plan,
            machines,
            project: dir.join("shop"),
        };
        site.age(deployments)?;
        sites.push(site);
    }
    sleep(SETTLING).await;

    for command in COMMANDS.map(Some).into_iter().chain([None]) {
        let case = format!(
            "after {} deployments: {}",
            sizes[0],
            command.unwrap_or("daemon start")
        );
        let mut series = sizes.map(|_| Series::new(&case, Unit::Millis));
        for turn in (0..10).flat_map(|round| order(round, 2)) {
            let time = match command {
                Some(command) => sites[turn].run(command)?,
                None => sites[turn].restart().await?,
            };
            series[turn].samples.push(millis(time));
        }
        report.compare_paired("a tenth", &series[..1], &series[1..]);
    }
    Ok(())
}

impl Site<'_> {
    /// Each deployment builds an image, ships a file, replaces a task and runs a job.
    fn age(&self, deployments: usize) -> Result<()> {
        let compose = format!(
            "x-shoal-mounts: {{./version: files}}
services:
  web:
    build: .
    command: sh -c 'echo started; exec sleep 100000'
    restart: always
    stop_signal: SIGKILL
    volumes: ['./version:/shipped:ro']
    deploy: {{update_config: {{monitor: 1ms}}}}
  job:
    image: shop-web
    command: sh -c 'echo done'
    deploy: {{mode: replicated-job, replicas: {RUNS}}}
"
        );
        let dockerfile = format!("FROM {}\nCOPY version /\n", self.machines.image);
        fs::create_dir(&self.project)?;
        fs::write(self.project.join("compose.yaml"), compose)?;
        fs::write(self.project.join("Dockerfile"), dockerfile)?;

        for version in 0..deployments {
            fs::write(self.project.join("version"), version.to_string())?;
            self.run("deploy --yes --quiet")?;
        }
        Ok(())
    }

    fn run(&self, line: &str) -> Result<Duration> {
        let host = format!("unix://{}", self.machines.engine(0).socket().display());
        let mut command = Command::new(&self.plan.shoal);
        command
            .current_dir(&self.project)
            .args(["--host", &host])
            .args(line.split(' '));

        let began = Instant::now();
        let output = command.output()?;
        ensure!(output.status.success(), "{line}: {output:?}");
        Ok(began.elapsed())
    }

    /// Returns the time until a new daemon lists the services.
    async fn restart(&mut self) -> Result<Duration> {
        // The other site's start must have ended.
        sleep(Duration::from_millis(500)).await;
        let sandbox = self.machines.nodes[0].sandbox()?;
        sandbox.kill_daemon()?;

        let (began, limit) = (Instant::now(), Deadline::after(Duration::from_mins(1)));
        sandbox.start_again()?;
        while let Err(error) = self.machines.engine(0).get("/services").await {
            ensure!(!limit.passed(), error);
            sleep(Duration::from_millis(1)).await;
        }
        Ok(began.elapsed())
    }
}
