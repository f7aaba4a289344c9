//! The time from a finished build until the image runs on every node. dockerd needs a registry; Shoal does not.

use std::{fs, time::Instant};

use anyhow::Result;
use serde_json::json;

use super::{hub::Hub, machines::Machines, millis, tasks};
use crate::{
    images::{Docker, LAYERS, Registry, fill},
    stats::{Series, Unit},
    swarm::daemon::{Tools, text},
};

pub(super) async fn measure(
    machines: &mut Machines,
    tools: &Tools,
    trials: usize,
) -> (Result<()>, Vec<Series>) {
    let mut series = [
        "200 MB image built → running on five nodes",
        "one file changed, built → running on five nodes",
    ]
    .map(|case| Series::new(case, Unit::Millis));
    let result = sample(machines, tools, trials, &mut series).await;
    (result, series.into())
}

async fn sample(
    machines: &mut Machines,
    tools: &Tools,
    trials: usize,
    series: &mut [Series; 2],
) -> Result<()> {
    let socket = machines.nodes[0].engine.socket().to_owned();
    let (context, storage) = (
        socket.with_file_name("context"),
        socket.with_file_name("registry"),
    );
    fs::create_dir_all(&context)?;
    let docker = Docker::new(&socket, tools)?;
    let registry = if machines.side.is_shoal() {
        None
    } else {
        let sandbox = machines.nodes[0].sandbox()?;
        Some(Registry::start(sandbox, &storage, &Hub::registry(), tools)?)
    };
    let copies: Vec<String> = (0..LAYERS)
        .map(|layer| format!("COPY layer{layer} /\n"))
        .collect();
    let dockerfile = format!(
        "FROM shoal-bench:busybox\n{}COPY version /\n",
        copies.concat()
    );
    fs::write(context.join("Dockerfile"), dockerfile)?;
    let mut engine = machines.engine(0);
    for trial in 0..trials {
        // New content, so that no node has any of these layers.
        for layer in 0..LAYERS {
            let seed = trial as u64 * u64::from(LAYERS) + u64::from(layer);
            fill(&context.join(format!("layer{layer}")), seed)?;
        }
        let mut ids = Vec::new();
        for (version, series) in series.iter_mut().enumerate() {
            let service = format!("image-{trial}-{version}");
            let name = format!("{}/bench:{service}", Hub::registry());
            fs::write(context.join("version"), &service)?;
            docker.run(&[
                "build",
                "--quiet",
                "--tag",
                &name,
                &context.to_string_lossy(),
            ])?;
            let image = engine.get(&format!("/images/{name}/json")).await?;
            ids.push(text(&image["Id"]).to_owned());
            nix::unistd::sync();
            machines.settled().await?;

            let began = Instant::now();
            if registry.is_some() {
                docker.run(&["push", "--quiet", &name])?;
            }
            let resolved = engine.get(&format!("/distribution/{name}/json")).await?;
            let pinned = format!("{name}@{}", text(&resolved["Descriptor"]["digest"]));
            let mut spec = tasks::sleepers(&service, &pinned, 0);
            spec["Mode"] = json!({ "Global": {} });
            engine.post("/services/create", &spec).await?;
            tasks::wait_running(&mut engine, &service, machines.nodes.len()).await?;
            series.samples.push(millis(began.elapsed()));

            engine.delete(&format!("/services/{service}")).await?;
            tasks::gone(machines, &service).await?;
        }
        for node in &mut machines.nodes {
            for id in ids.iter().rev() {
                node.engine.delete(&format!("/images/{id}?force=1")).await?;
            }
        }
        docker.run(&["builder", "prune", "--all", "--force"])?;
    }
    Ok(())
}
