//! How long everyday changes to a project wait, with default settings. The first deployment of a
//! chain of healthy services is compared with Docker Compose on dockerd.

use std::{collections::BTreeSet, fs, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::{
    Plan,
    hub::Hub,
    machines::{IMAGE, Machines},
    node::Side,
    shell::Shell,
};
use crate::{
    http::filters,
    report::Report,
    stats::{Series, Unit, order},
    swarm::daemon::text,
};

/// Longer than a deployment waits for a task that never becomes ready.
const LIMIT: Duration = Duration::from_mins(8);
const CHAIN: usize = 4;
const INDEPENDENT: usize = 5;
const DEPLOY: &str = "shoal deploy --yes";

/// Answers at once, and stops at SIGTERM. `/cgi-bin/ready` has the status `$STATUS`.
const SERVER: &str = r#"busybox mkdir -p /tmp/cgi-bin; cd /tmp; echo ok >index.html
printf '#!/bin/sh\nprintf "HTTP/1.0 %s -\\r\\n\\r\\n"\n' "${STATUS:-200}" >cgi-bin/ready
busybox chmod +x cgi-bin/ready
trap exit TERM; busybox httpd -f & wait"#;

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let rounds = if plan.quick { 1 } else { 3 };
    let ours = Server::start(plan, side).await?;

    if let Err(error) = first_deployment(plan, &ours, rounds, report).await {
        report.note(format!("first deployment of the chain: {error:#}"));
    }
    for change in Change::ALL {
        eprintln!("bench: {}", change.case());
        let mut series = Series::new(change.case(), Unit::Seconds);
        for _ in 0..rounds {
            match change.measure(&ours).await {
                Ok(seconds) => series.samples.push(seconds),
                Err(error) => report.note(format!("{}: {error:#}", change.case())),
            }
        }
        report.compare("", &[series], &[]);
    }
    Ok(())
}

async fn first_deployment(
    plan: &Plan,
    ours: &Server,
    rounds: usize,
    report: &mut Report,
) -> Result<()> {
    plan.tools.find("docker-compose")?;
    let dockerd = Side::Dockerd {
        tools: plan.tools.clone(),
        cgroup: plan.cgroup.clone(),
    };
    let theirs = Server::start(plan, &dockerd).await?;
    let version = theirs.machines.engine(0).get("/version").await?;
    let compose = theirs.shell.run("docker-compose version --short").await?;
    report.peers.extend([
        format!("dockerd {}", text(&version["Version"])),
        format!("Compose {}", compose.trim()),
    ]);

    let sides = [(ours, DEPLOY), (&theirs, "docker-compose up --wait")];
    let case = "deploy four services in a `service_healthy` chain";
    let mut series = [0, 1].map(|_| Series::new(case, Unit::Seconds));
    for index in (0..rounds).flat_map(|round| order(round, 2)) {
        let (server, command) = sides[index];
        server.write(&chain(1))?;
        series[index].samples.push(server.time(command).await?);

        let path = format!("/containers/json?{}", filters(&[("health", "healthy")]));
        let healthy = server.machines.engine(0).get(&path).await?;
        let count = healthy.as_array().map_or(0, Vec::len);
        ensure!(count == CHAIN, "{command} left {count} services healthy");
        server.clear().await?;
    }
    report.compare("compose up --wait", &series[..1], &series[1..]);
    Ok(())
}

/// A change to a running project.
#[derive(Debug, Clone, Copy)]
enum Change {
    Chain,
    RestartChain,
    RestartIndependent,
    NoRestart,
    Unready,
}

impl Change {
    const ALL: [Self; 5] = [
        Self::Chain,
        Self::RestartChain,
        Self::RestartIndependent,
        Self::NoRestart,
        Self::Unready,
    ];

    fn case(self) -> &'static str {
        match self {
            Self::Chain => "change all services of the chain",
            Self::RestartChain => "restart the chain",
            Self::RestartIndependent => "restart five independent services",
            Self::NoRestart => "change to the chain that restarts nothing",
            Self::Unready => "release whose readiness path answers 400, until it fails",
        }
    }

    /// Deploys a new project, and returns the seconds that the change takes.
    async fn measure(self, server: &Server) -> Result<f64> {
        server.write(&match self {
            Self::Chain | Self::RestartChain | Self::NoRestart => chain(1),
            Self::RestartIndependent => independent(),
            Self::Unready => site(200),
        })?;
        server.shell.run(DEPLOY).await?;

        let seconds = self.apply(server).await;
        server.clear().await?;
        seconds
    }

    async fn apply(self, server: &Server) -> Result<f64> {
        const RESTART: &str = "shoal project restart";

        let (command, expected) = match self {
            Self::Chain => {
                server.write(&chain(2))?;
                (DEPLOY, CHAIN)
            }
            Self::RestartChain => (RESTART, CHAIN),
            Self::RestartIndependent => (RESTART, INDEPENDENT),
            // The cluster takes over the value that the tasks already have.
            Self::NoRestart => ("shoal project env set --yes --from-file .env", 0),
            Self::Unready => return failed_release(server).await,
        };

        let before = server.running_tasks().await?;
        let seconds = server.time(command).await?;
        let after = server.running_tasks().await?;
        let replaced = after.difference(&before).count();
        ensure!(
            replaced == expected && after.len() == before.len(),
            "{replaced} of {} running tasks are new, instead of {expected} of {}",
            after.len(),
            before.len()
        );
        Ok(seconds)
    }
}

async fn failed_release(server: &Server) -> Result<f64> {
    server.write(&site(400))?;
    let mut running = server.shell.start(DEPLOY)?;
    let status = running.wait().await?;
    let seconds = running.began.elapsed().as_secs_f64();

    ensure!(
        status.code() == Some(1) && running.output().contains(" 400"),
        "expected a failure that names the status 400, but got {status}: {}",
        running.tail()
    );
    Ok(seconds)
}

/// One node with the directory of one project.
struct Server {
    machines: Machines,
    shell: Shell,
    project: PathBuf,
}

impl Server {
    async fn start(plan: &Plan, side: &Side) -> Result<Self> {
        let dir = plan.dir.join(format!("chain-{}", side.name()));
        let mut machines = Machines::form(side, &dir, 1, 0, &plan.image).await?;
        let project = dir.join("shop");
        let shell = Shell::new(plan, &mut machines.nodes[0], &project, LIMIT)?;

        // A deployment requests its URLs.
        let hosts = format!("127.0.0.1 localhost\n{} shop.test\n", Hub::address(0));
        fs::write(project.join("hosts"), hosts)?;
        shell.run("mount --bind hosts /etc/hosts").await?;
        fs::write(project.join(".env"), "PASSWORD=correct-horse\n")?;
        Ok(Self {
            machines,
            shell,
            project,
        })
    }

    fn write(&self, services: &Value) -> Result<()> {
        let file = json!({ "services": services });
        fs::write(self.project.join("compose.yaml"), format!("{file:#}"))
            .context("write the Compose file")
    }

    /// Returns the seconds of a command that must succeed.
    async fn time(&self, command: &str) -> Result<f64> {
        let mut running = self.shell.start(command)?;
        let status = running.wait().await?;
        let seconds = running.began.elapsed().as_secs_f64();
        ensure!(status.success(), "{command}: {status}: {}", running.tail());
        Ok(seconds)
    }

    async fn running_tasks(&self) -> Result<BTreeSet<String>> {
        let tasks = self.machines.engine(0).get("/tasks").await?;
        let tasks = tasks.as_array().into_iter().flatten();
        let running = tasks.filter(|task| task["Status"]["State"] == "running");
        Ok(running.map(|task| text(&task["ID"]).to_owned()).collect())
    }

    /// Removes the project with its variables.
    async fn clear(&self) -> Result<()> {
        let command = if self.machines.side.is_shoal() {
            "shoal project rm --volumes --yes"
        } else {
            "docker-compose down"
        };
        self.shell.run(command).await.map(drop)
    }
}

fn service(release: u32) -> Value {
    json!({
        "image": IMAGE,
        "command": ["sh", "-c", SERVER.replace('$', "$$")],
        "environment": { "RELEASE": release.to_string(), "PASSWORD": "${PASSWORD}" },
        "restart": "always",
        "healthcheck": {
            "test": ["CMD", "busybox", "wget", "-qO-", "http://127.0.0.1/"],
            "interval": "10s",
        },
    })
}

fn chain(release: u32) -> Value {
    let services = (0..CHAIN).map(|number| {
        let mut service = service(release);
        if let Some(previous) = number.checked_sub(1) {
            service["depends_on"][format!("service{previous}")]["condition"] =
                json!("service_healthy");
        }
        (format!("service{number}"), service)
    });
    services.collect()
}

fn independent() -> Value {
    let services = (0..INDEPENDENT).map(|number| (format!("service{number}"), service(1)));
    services.collect()
}

/// Returns a healthy service whose readiness path answers with `status`.
fn site(status: u16) -> Value {
    let mut web = service(1);
    web["environment"]["STATUS"] = json!(status.to_string());
    web["x-routes"] = json!(["shop.test:80,ready=/cgi-bin/ready"]);
    json!({ "web": web })
}
