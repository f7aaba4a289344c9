//! Three real managers with a fleet of simulated agents, and the operations that are measured.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Shape, fleet::Fleet};
use crate::{
    cluster::{hub::Hub, machines::Machines, node::Side, tasks},
    deadline::Deadline,
    http::Engine,
    process,
    swarm::daemon::text,
};

const MANAGERS: usize = 3;
const LIMIT: Duration = Duration::from_mins(10);
const POLL: Duration = Duration::from_millis(20);
/// An update replaces a service's tasks in this many steps.
const UPDATE_STEPS: usize = 10;

pub(super) struct World {
    /// The agents end before the managers.
    pub(super) fleet: Fleet,
    machines: Machines,
    pub(super) engine: Engine,
    shape: Shape,
    pids: Vec<u32>,
    /// The names of removed services stay in use by the tasks of nodes that are down.
    round: usize,
}

/// The cost of one operation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cost {
    /// The CPU time of all three managers.
    pub(super) cpu: Duration,
    pub(super) wall: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Create,
    List,
    Update,
    Remove,
    /// A tenth of the nodes lose their power, and their tasks are replaced.
    Fail,
}

impl World {
    pub(super) async fn start(side: &Side, dir: &Path, shape: Shape, nodes: usize) -> Result<Self> {
        let mut machines = Machines::managers_only(side, dir, MANAGERS).await?;
        let leader = machines.settled().await?;
        let mut engine = machines.engine(leader);
        let pid = |number: usize| {
            Ok(u32::try_from(
                machines.nodes[number].sandbox()?.daemon()?.as_raw(),
            )?)
        };
        let pids = (0..MANAGERS).map(pid).collect::<Result<_>>()?;

        let swarm = engine.get("/swarm").await?;
        let token = text(&swarm["JoinTokens"]["Worker"]).parse()?;
        let address = |step| format!("{}:2377", Hub::address((leader + step) % MANAGERS));
        let fleet = Fleet::join(
            &machines.hub,
            (0..MANAGERS).map(address).collect(),
            token,
            nodes,
        )
        .await?;

        let world = Self {
            fleet,
            machines,
            engine,
            shape,
            pids,
            round: 0,
        };
        world
            .wait("the agents' sessions", Fleet::is_connected)
            .await?;
        // The last nodes become ready with the next commits.
        sleep(Duration::from_secs(1) + Duration::from_millis(u64::try_from(nodes)?)).await;
        Ok(world)
    }

    pub(super) async fn run(&mut self, operation: Operation) -> Result<Cost> {
        let (cpu, began) = (process::exact_time(&self.pids), Instant::now());
        match operation {
            Operation::Create => self.create().await?,
            Operation::List => self.list().await?,
            Operation::Update => self.update().await?,
            Operation::Remove => self.remove().await?,
            Operation::Fail => {
                let goal = self.fleet.cut_a_tenth() + self.fleet.started();
                self.wait("the successors", |fleet| fleet.started() >= goal)
                    .await?;
            }
        }
        let wall = began.elapsed();

        // The followers and the search for problems finish their share a little later.
        sleep(Duration::from_millis(400)).await;
        let cpu = process::exact_time(&self.pids).saturating_sub(cpu);
        eprintln!(
            "bench: {}: {operation:?} took {wall:.1?}, and {cpu:.2?} of CPU time",
            self.shape
        );
        Ok(Cost { cpu, wall })
    }

    /// Returns the highest RSS that each manager has had, in MiB.
    pub(super) fn peak_memory(&self) -> Vec<f64> {
        self.pids
            .iter()
            .map(|pid| process::peak_rss(*pid))
            .collect()
    }

    /// Returns the number of terms that have begun after the first one.
    pub(super) fn elections(&mut self) -> Result<usize> {
        let mut terms = 0;
        for node in &mut self.machines.nodes {
            let log = node.sandbox()?.log_lines(usize::MAX);
            terms += log.matches("this manager is now the leader").count();
        }
        terms.checked_sub(1).context("the logs name no leader")
    }

    async fn create(&mut self) -> Result<()> {
        self.round += 1;
        let goal = self.fleet.started() + self.shape.tasks();
        for name in self.names() {
            self.engine
                .post("/services/create", &self.spec(&name, 0))
                .await?;
        }
        self.wait("the new tasks", |fleet| fleet.started() >= goal)
            .await
    }

    /// Sends the requests of `service ls`, and of `service ps` for every service.
    async fn list(&mut self) -> Result<()> {
        let services = self.engine.get("/services?status=true").await?;
        let counts = services.as_array().into_iter().flatten();
        let running: u64 = counts
            .filter_map(|own| own["ServiceStatus"]["RunningTasks"].as_u64())
            .sum();
        ensure!(
            usize::try_from(running)? == self.shape.tasks(),
            "{running} tasks are running"
        );

        self.engine.get_bytes("/tasks").await.map(drop)
    }

    async fn update(&mut self) -> Result<()> {
        let goal = self.fleet.started() + self.shape.tasks();
        for name in self.names() {
            let version =
                self.engine.get(&format!("/services/{name}")).await?["Version"]["Index"].clone();
            let path = format!("/services/{name}/update?version={version}");
            self.engine.post(&path, &self.spec(&name, 1)).await?;
        }
        self.wait("the update", |fleet| fleet.started() >= goal)
            .await
    }

    async fn remove(&mut self) -> Result<()> {
        for name in self.names() {
            self.engine.delete(&format!("/services/{name}")).await?;
        }
        self.wait("the removal", |fleet| fleet.held() == 0).await
    }

    fn names(&self) -> Vec<String> {
        let name = |number| format!("r{}-s{number}", self.round);
        (0..self.shape.services).map(name).collect()
    }

    /// The tasks use their host's network, like those of Nomad's mock driver.
    fn spec(&self, name: &str, release: u64) -> Value {
        let mut spec = tasks::sleepers(name, "none", self.shape.replicas);
        spec["TaskTemplate"]["Placement"] = json!({ "Constraints": ["node.role==worker"] });
        spec["TaskTemplate"]["Networks"] = json!([{ "Target": "host" }]);
        spec["TaskTemplate"]["ForceUpdate"] = release.into();
        spec["UpdateConfig"] = json!({ "Parallelism": self.shape.replicas.div_ceil(UPDATE_STEPS) });
        spec
    }

    async fn wait(&self, event: &str, is_done: impl Fn(&Fleet) -> bool) -> Result<()> {
        let limit = Deadline::after(LIMIT);
        while !is_done(&self.fleet) {
            let (started, held) = (self.fleet.started(), self.fleet.held());
            ensure!(
                !limit.passed(),
                "timed out waiting for {event}: the agents have started {started} tasks, and hold {held}"
            );
            sleep(POLL).await;
        }
        Ok(())
    }
}
