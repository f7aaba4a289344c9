//! The cost of a list and of one change in a cluster with ten times as many objects as another.

use std::time::Instant;

use anyhow::Result;
use serde_json::{Value, json};

use super::{Plan, failover, machines::Machines, millis, node::Side};
use crate::{
    http::Engine,
    report::Report,
    stats::{Series, Unit, order},
    swarm::daemon::text,
};

/// The numbers of objects in the two clusters.
const SIZES: [usize; 2] = [2000, 200];

#[derive(Debug, Clone, Copy)]
enum Kind {
    Services,
    /// Services with one route each.
    Routes,
    Volumes,
    /// Stacks with one service and one recorded deployment each. The list is that of one stack.
    Deployments,
}

impl Kind {
    fn list(self) -> &'static str {
        match self {
            Self::Services => "/services?status=1",
            Self::Routes => "/swarm/routes",
            Self::Volumes => "/volumes",
            Self::Deployments => "/swarm/deployments?stack=object0",
        }
    }

    async fn create(self, engine: &mut Engine, number: usize) -> Result<Value> {
        let name = format!("object{number}");
        let mut spec = failover::service(&name, 0);
        match self {
            Self::Services => {}
            Self::Routes => {
                spec["Labels"] = json!({"shoal.route": format!("http://{name}.test:80")});
            }
            Self::Volumes => return engine.post("/volumes/create", &json!({"Name": name})).await,
            Self::Deployments => return deploy(engine, &name, spec).await,
        }
        engine.post("/services/create", &spec).await
    }
}

/// Sends the writes of a deployment that creates one service.
async fn deploy(engine: &mut Engine, name: &str, mut spec: Value) -> Result<Value> {
    let request = json!({"Name": name, "User": "bench"});
    let lease = engine.post("/swarm/leases/create", &request).await?;
    spec["Labels"] = json!({"com.docker.stack.namespace": name});
    engine.post("/services/create", &spec).await?;

    let path = format!("/swarm/leases/{}/release", text(&lease["ID"]));
    let outcome = json!({"Outcome": "deployed", "Services": [name]});
    engine.post(&path, &outcome).await
}

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let rounds = if plan.quick { 10 } else { 20 };
    for kind in [
        Kind::Services,
        Kind::Routes,
        Kind::Volumes,
        Kind::Deployments,
    ] {
        let noun = format!("{kind:?}").to_lowercase();
        let mut clusters = Vec::new();
        for size in SIZES {
            let dir = plan.dir.join(format!("{noun}-{size}"));
            let machines = Machines::managers_only(side, &dir, 1).await?;
            let mut engine = machines.engine(0);
            for number in 0..size {
                kind.create(&mut engine, number).await?;
            }
            clusters.push((machines, engine));
        }

        let series = |action: &str| {
            let case = format!("{} {noun}: {action}", SIZES[0]);
            SIZES.map(|_| Series::new(&case, Unit::Millis))
        };
        let (mut lists, mut changes) = (series("list"), series("one more"));
        for round in 0..rounds {
            for turn in order(round, 2) {
                let engine = &mut clusters[turn].1;
                // The work that follows the previous change is not part of this one.
                tokio::time::sleep(super::tasks::POLL * 5).await;

                let began = Instant::now();
                engine.get_bytes(kind.list()).await?;
                lists[turn].samples.push(millis(began.elapsed()));

                let began = Instant::now();
                kind.create(engine, SIZES[turn] + round).await?;
                changes[turn].samples.push(millis(began.elapsed()));
            }
        }

        for series in [lists, changes] {
            report.compare_paired("a tenth", &series[..1], &series[1..]);
        }
    }
    Ok(())
}
