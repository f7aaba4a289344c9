//! Requests the projects' pages, and compares them with what they must show.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use tokio::{process::Command, time::sleep};

use super::{
    cluster::{Cluster, NODES},
    project::Project,
};
use crate::{cluster::hub::Hub, deadline::Deadline};

/// The certificate of the cluster's local CA, in the cluster's directory.
pub(super) const CA_FILE: &str = "ca.pem";

const POLL: Duration = Duration::from_millis(100);
const PROGRESS: Duration = Duration::from_secs(30);
/// The timeout for sites that nothing has stopped.
const CHECK_LIMIT: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, Copy)]
enum Request {
    Read,
    Write,
}

/// Waits until every site has shown the right page, and returns that instant.
pub(super) async fn wait(cluster: &Cluster<'_>) -> Result<Instant> {
    repeat(cluster, Request::Read, cluster.plan.projects.timeout()).await?;
    Ok(Instant::now())
}

/// Fails unless every site soon shows the right page.
pub(super) async fn check(cluster: &Cluster<'_>) -> Result<()> {
    repeat(cluster, Request::Read, CHECK_LIMIT).await
}

/// Stores a new value in every database.
pub(super) async fn change_data(cluster: &Cluster<'_>) -> Result<()> {
    cluster.projects.iter().for_each(Project::change_data);
    repeat(cluster, Request::Write, cluster.plan.projects.timeout()).await?;
    check(cluster).await
}

/// Returns a curl command that reaches the sites of `projects`, spread over the routers.
pub(super) fn curl(cluster: &Cluster<'_>, projects: &[&Project]) -> Result<Command> {
    let mut command = cluster.command(&cluster.plan.tools.find("curl")?);
    command.arg("--no-progress-meter");

    if cluster.is_shoal() {
        command.args(["--cacert", CA_FILE]);
        for project in projects {
            let router = Hub::address(usize::from(project.number) % NODES);
            command.args(["--resolve", &format!("{}.test:443:{router}", project.name)]);
        }
    }
    Ok(command)
}

async fn repeat(cluster: &Cluster<'_>, request: Request, limit: Duration) -> Result<()> {
    let (limit, mut progress) = (Deadline::after(limit), Deadline::after(PROGRESS));
    let mut waiting: Vec<&Project> = cluster.projects.iter().collect();

    // Only one site is polled, so that the client takes little CPU time from the nodes.
    while let Some((first, others)) = waiting.split_first() {
        let Some((_, response)) = wrong_pages(cluster, &[first], request).await?.pop() else {
            let wrong = wrong_pages(cluster, others, request).await?;
            waiting = wrong.into_iter().map(|(project, _)| project).collect();
            continue;
        };

        let (count, page) = (waiting.len(), first.page());
        let state =
            format!("up to {count} sites are not ready: expected {page:?}, got {response:?}");
        ensure!(!limit.passed(), state);
        if progress.passed() {
            eprintln!("bench: {state}");
            progress = Deadline::after(PROGRESS);
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// Requests each site once. Returns those without the right page, with the response or the errors.
async fn wrong_pages<'a>(
    cluster: &Cluster<'_>,
    projects: &[&'a Project],
    request: Request,
) -> Result<Vec<(&'a Project, String)>> {
    if projects.is_empty() {
        return Ok(Vec::new());
    }

    let dir = cluster.dir.join("pages");
    if dir.exists() {
        fs::remove_dir_all(&dir)?;
    }
    fs::create_dir(&dir)?;
    let file = |project: &Project, index: usize| dir.join(format!("{}-{index}", project.name));

    let mut command = curl(cluster, projects)?;
    command.args(["--parallel", "--parallel-immediate", "--max-time", "2"]);
    // More requests would delay each other beyond the timeout.
    command.args(["--parallel-max", "8"]);
    for project in projects {
        for (index, url) in urls(cluster, project, request).iter().enumerate() {
            command.args([url, "--output"]).arg(file(project, index));
        }
    }
    let errors = command.output().await?.stderr;

    let wrong = projects.iter().filter_map(|project| {
        let pages = (0..NODES).filter_map(|index| fs::read_to_string(file(project, index)).ok());
        let pages: Vec<String> = pages.collect();
        let is_wrong = !pages.contains(&project.page());
        is_wrong.then(|| (*project, pages.concat() + &String::from_utf8_lossy(&errors)))
    });
    Ok(wrong.collect())
}

/// Returns the URLs of which one must answer. On Swarm, only the task's node has its port.
fn urls(cluster: &Cluster<'_>, project: &Project, request: Request) -> Vec<String> {
    let path = match request {
        Request::Read => "/".to_owned(),
        Request::Write => format!("/cgi-bin/index.cgi?{}", project.data()),
    };
    if cluster.is_shoal() {
        return vec![format!("https://{}.test{path}", project.name)];
    }

    let url = |node| format!("http://{}:{}{path}", Hub::address(node), project.port());
    (0..NODES).map(url).collect()
}
