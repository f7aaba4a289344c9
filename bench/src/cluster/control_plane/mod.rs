//! Control-plane throughput with simulated agents. Three real managers do all of their usual work,
//! but no container runs.

mod agent;
mod fleet;
mod nomad;
mod world;

use std::{
    convert::Infallible,
    fmt,
    str::FromStr,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::json;

use self::world::{
    Operation::{self, Create, Fail, List, Remove, Update},
    World,
};
use super::{Plan, millis, node::Side};
use crate::{
    http::Engine,
    report::Report,
    stats::{Series, Unit},
};

const TASKS_PER_NODE: usize = 200;
const MIN_NODES: usize = 10;
/// A larger shape is only created and removed.
const MAX_FOR_ALL_OPERATIONS: usize = 100_000;
const READ_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Args)]
#[group(id = "control-plane")]
#[command(next_help_heading = "With --case control-plane or nomad")]
pub(crate) struct Options {
    /// The numbers of services and of their replicas, such as "100x1000,1x5000".
    #[arg(long, value_delimiter = ',')]
    shapes: Vec<Shape>,
}

#[derive(Debug, Clone, Copy)]
struct Shape {
    services: usize,
    replicas: usize,
}

impl Shape {
    fn tasks(self) -> usize {
        self.services * self.replicas
    }
}

impl FromStr for Shape {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (services, replicas) = text.split_once('x').context("expected SERVICESxREPLICAS")?;
        let (services, replicas): (usize, usize) = (services.parse()?, replicas.parse()?);
        let tasks = services.saturating_mul(replicas);
        ensure!(
            (1..=2_000_000).contains(&tasks),
            "expected 1 to 2,000,000 tasks"
        );
        Ok(Self { services, replicas })
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} × {} tasks", self.services, self.replicas)
    }
}

impl Options {
    fn shapes_or(&self, defaults: &[(usize, usize)]) -> Vec<Shape> {
        if !self.shapes.is_empty() {
            return self.shapes.clone();
        }
        let shape = |&(services, replicas): &(usize, usize)| Shape { services, replicas };
        defaults.iter().map(shape).collect()
    }
}

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let all = [
        (1, 1000),
        (10, 1000),
        (100, 1000),
        (1, 100_000),
        (1000, 1000),
    ];
    let defaults = if plan.quick { &all[..2] } else { &all };

    for (number, shape) in plan
        .control_plane
        .shapes_or(defaults)
        .into_iter()
        .enumerate()
    {
        let dir = plan.dir.join(format!("control-{number}"));
        let nodes = (shape.tasks() / TASKS_PER_NODE).max(MIN_NODES);
        let mut world = World::start(side, &dir, shape, nodes).await?;
        let (mut rows, mut reads) = (Vec::new(), Vec::new());

        let result = tokio::select! {
            result = read_continually(world.engine.another(), &mut reads) => result.map(drop),
            result = operate(&mut world, shape, &mut rows) => result,
        };
        reads.sort_by(f64::total_cmp);
        let slow_read = reads
            .get(reads.len() * 99 / 100)
            .copied()
            .unwrap_or(f64::NAN);
        let memory = world.peak_memory().into_iter().fold(0.0, f64::max);
        rows.extend([
            row(
                shape,
                "a small read meanwhile, p99",
                Unit::Millis,
                slow_read,
            ),
            row(shape, "elections", Unit::Count, real(world.elections()?)),
            row(
                shape,
                "healthy nodes marked down",
                Unit::Nodes,
                real(world.fleet.wrongly_down()),
            ),
            row(
                shape,
                "peak memory of the largest manager",
                Unit::Mebibytes,
                memory,
            ),
        ]);

        report.compare("", &rows, &[]);
        result.with_context(|| shape.to_string())?;
    }
    Ok(())
}

pub(super) async fn compare_with_nomad(
    plan: &Plan,
    side: &Side,
    report: &mut Report,
) -> Result<()> {
    let defaults = [(10, if plan.quick { 200 } else { 1000 })];
    for (number, shape) in plan
        .control_plane
        .shapes_or(&defaults)
        .into_iter()
        .enumerate()
    {
        let rows = |cpu: Duration, memory: Vec<f64>| {
            [
                row(
                    shape,
                    "CPU time of three managers to start them",
                    Unit::Seconds,
                    cpu.as_secs_f64(),
                ),
                row(
                    shape,
                    "peak memory of three managers",
                    Unit::Mebibytes,
                    memory.iter().sum(),
                ),
            ]
        };

        let dir = plan.dir.join(format!("shoal-{number}"));
        let mut world = World::start(side, &dir, shape, MIN_NODES).await?;
        let ours = rows(world.run(Create).await?.cpu, world.peak_memory());
        drop(world);

        let dir = plan.dir.join(format!("nomad-{number}"));
        let cluster = nomad::Cluster::start(&plan.tools, &dir, MIN_NODES).await?;
        let theirs = rows(cluster.create(shape).await?, cluster.peak_memory());
        report.peers.push(cluster.version().await?);
        report.compare("nomad", &ours, &theirs);
    }
    Ok(())
}

/// Adds a row for each operation, first with all nodes and then with a tenth of them down.
async fn operate(world: &mut World, shape: Shape, rows: &mut Vec<Series>) -> Result<()> {
    if shape.tasks() > MAX_FOR_ALL_OPERATIONS {
        for operation in [Create, Remove] {
            let wall = world.run(operation).await?.wall.as_secs_f64();
            rows.push(row(shape, &name(operation), Unit::Seconds, wall));
        }
        return Ok(());
    }

    for (condition, preparation, operations) in [
        ("", &[][..], [Create, List, Update, Remove]),
        (
            ", a tenth of the nodes down",
            &[Create, Fail],
            [List, Update, Remove, Create],
        ),
    ] {
        for operation in preparation {
            world.run(*operation).await?;
        }
        for operation in operations {
            let micros = millis(world.run(operation).await?.cpu) * 1e3 / real(shape.tasks());
            let case = format!("CPU time per task to {}{condition}", name(operation));
            rows.push(row(shape, &case, Unit::Micros, micros));
        }
    }
    Ok(())
}

/// Times a read of one small object, until a read fails.
async fn read_continually(mut engine: Engine, millis_taken: &mut Vec<f64>) -> Result<Infallible> {
    engine
        .post(
            "/secrets/create",
            &json!({ "Name": "small", "Data": "eA==" }),
        )
        .await?;
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        let began = Instant::now();
        engine.get_bytes("/secrets/small").await?;
        millis_taken.push(millis(began.elapsed()));
    }
}

fn name(operation: Operation) -> String {
    format!("{operation:?}").to_lowercase()
}

fn row(shape: Shape, case: &str, unit: Unit, value: f64) -> Series {
    let mut series = Series::new(format!("{shape}: {case}"), unit);
    series.samples.push(value);
    series
}

fn real(count: usize) -> f64 {
    u32::try_from(count).map_or(f64::INFINITY, f64::from)
}
