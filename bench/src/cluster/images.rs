//! The time from a finished build until the image runs on every node. dockerd needs a registry; Shoal does not.
//!
//! The first node builds the image and runs the registry, so on both sides four nodes receive the layers over the network.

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
    let mut series = ["200 MB image", "one file changed"].map(|case| {
        [
            // The build is reported too, because Shoal compresses layers then, and dockerd during the push.
            Series::new(format!("{case}: build"), Unit::Millis),
            Series::new(
                format!("{case}: built → running on five nodes"),
                Unit::Millis,
            ),
            Series::new(format!("{case}: sent to the nodes"), Unit::Mebibytes),
        ]
    });
    let result = sample(machines, tools, trials, &mut series).await;
    (result, series.into_iter().flatten().collect())
}

async fn sample(
    machines: &mut Machines,
    tools: &Tools,
    trials: usize,
    series: &mut [[Series; 3]; 2],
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
        // Shoal does not cache context files that are less than two seconds old, so the second build would send them again.
        nix::unistd::sync();
        machines.settled().await?;
        let mut ids = Vec::new();
        for (version, [build, deploy, traffic]) in series.iter_mut().enumerate() {
            let service = format!("image-{trial}-{version}");
            let name = format!("{}/bench:{service}", Hub::registry());
            fs::write(context.join("version"), &service)?;
            let took = docker.run(&[
                "build",
                "--quiet",
                "--tag",
                &name,
                &context.to_string_lossy(),
            ])?;
            build.samples.push(took);
            let image = engine.get(&format!("/images/{name}/json")).await?;
            ids.push(text(&image["Id"]).to_owned());
            nix::unistd::sync();
            machines.settled().await?;

            let sent = machines.hub.sent_mebibytes()?;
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
            deploy.samples.push(millis(began.elapsed()));
            traffic.samples.push(machines.hub.sent_mebibytes()? - sent);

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
