//! Deploys the projects, and gives each database its data.

use std::{fs, time::Instant};

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::{
    cluster::{Cluster, NODES},
    figures::Figures,
    placement,
    project::Project,
    sites,
};
use crate::stats::Unit;

/// The number of deployments that run at the same time.
const TOGETHER: usize = 4;

pub(super) async fn run(cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let began = Instant::now();
    cluster.machines.spread(&cluster.plan.image).await?;
    for number in 1..=figures.size {
        cluster
            .projects
            .push(Project::create(&cluster.dir, number)?);
    }

    let projects = stream::iter(&cluster.projects).map(Ok);
    projects
        .try_for_each_concurrent(TOGETHER, |project| deploy(cluster, project))
        .await?;
    if cluster.is_shoal() {
        let authority = cluster.cli(&cluster.dir, &["router", "ca"]).await?;
        fs::write(cluster.dir.join(sites::CA_FILE), authority)?;
    }

    sites::change_data(cluster).await?;
    figures.add("set-up", Unit::Seconds, &[began.elapsed().as_secs_f64()]);
    placement::measure(cluster, "after set-up", figures).await
}

async fn deploy(cluster: &Cluster<'_>, project: &Project) -> Result<()> {
    if project.number.is_multiple_of(10) {
        eprintln!("bench: deploying {}", project.name);
    }
    if !cluster.is_shoal() {
        return deploy_stack(cluster, project).await;
    }

    project.write_for_shoal()?;
    let [title, key] = project.variables();
    cluster
        .cli(
            &project.dir,
            &["project", "-p", &project.name, "env", "set", &title, &key],
        )
        .await?;
    cluster.deploy(project).await
}

/// Builds the image, loads it on the other nodes of Swarm, and deploys it by its ID.
async fn deploy_stack(cluster: &Cluster<'_>, project: &Project) -> Result<()> {
    let (machines, name) = (&cluster.machines, &project.name);
    let built = cluster
        .cli(&project.dir, &["build", "--quiet", "--tag", name, "."])
        .await?;
    let archive = machines
        .engine(0)
        .get_bytes(&format!("/images/{name}/get"))
        .await?;
    for node in 1..NODES {
        machines
            .engine(node)
            .post_tar("/images/load?quiet=1", archive.to_vec())
            .await?;
    }

    let home = &machines.nodes[usize::from(project.number) % NODES].id;
    project.write_for_swarm(&machines.image, built.trim(), home)?;
    let args = [
        "stack",
        "deploy",
        "--resolve-image=never",
        "--compose-file=compose.yaml",
        name,
    ];
    cluster.cli(&project.dir, &args).await.map(drop)
}
