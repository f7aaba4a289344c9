//! Every command and every view of the web page, on a small cluster and on one with ten times the
//! content.

mod fixtures;
mod meter;
mod results;
mod step;
mod steps;
mod tree;
mod world;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use futures_util::future::join_all;

use self::{
    meter::Sample,
    results::{Costs, Results, Row},
    step::Step,
    world::World,
};
use super::{Plan, node::Side};
use crate::{deadline::Deadline, report::Report, stats::order};

/// The content of the small and of the large cluster, as a multiple of the small one's.
const SCALES: [u32; 2] = [1, 10];
const MAX_ROUNDS: usize = 3;
/// The time after which a step gets no further round.
const STEP_TIME: Duration = Duration::from_millis(400);

#[derive(Debug, Clone, Args)]
#[group(id = "sweep")]
#[command(next_help_heading = "With --case sweep")]
pub(crate) struct Options {
    /// Measure only the commands that start with these words, such as "ps,project env,page".
    #[arg(long, value_delimiter = ',')]
    commands: Vec<String>,
    /// Repeat each command this often, however long it takes.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: Option<u8>,
}

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let steps = select(steps::all(), &plan.sweep.commands)?;
    eprintln!("bench: sweep: filling the clusters");
    let worlds = SCALES.map(|scale| World::create(plan, side, scale));
    let mut worlds = on_both(worlds).await.context("set-up")?;

    let docker = worlds[0].shell.run("docker --version").await?;
    report.peers.push(docker.trim().to_owned());

    let manual = worlds[0].shell.run("shoal manual").await?;
    for command in tree::uncovered(&tree::leaves(&manual), &steps::all()) {
        report.note(format!("`shoal {command}` has no step in the sweep"));
    }

    let mut results = Results::default();
    for step in &steps {
        match measure_step(plan, step, &mut worlds).await {
            Ok(row) => {
                eprintln!("bench: sweep: {row}");
                results.rows.push(row);
            }
            Err(error) => report.note(format!("`{}`: {error:#}", step.title())),
        }
    }
    report.appendix.push(results.to_string());
    Ok(())
}

/// Returns the steps whose titles start with one of the names, or all if there are no names.
fn select(mut steps: Vec<Step>, names: &[String]) -> Result<Vec<Step>> {
    for name in names {
        let is_known = steps.iter().any(|step| step.starts_with(name));
        ensure!(is_known, "--commands: the sweep runs no {name:?}");
    }

    steps.retain(|step| names.is_empty() || names.iter().any(|name| step.starts_with(name)));
    Ok(steps)
}

/// Runs a step with each client on each cluster in turn.
async fn measure_step(plan: &Plan, step: &Step, worlds: &mut [World<'_>]) -> Result<Row> {
    on_both(worlds.iter_mut().map(|world| world.provide(step.needs))).await?;
    let clients: &[&str] = if worlds[0].docker_has(step).await? {
        &["shoal", "docker"]
    } else {
        &["shoal"]
    };

    let (limit, rounds) = (Deadline::after(STEP_TIME), plan.sweep.rounds);
    let is_wanted = |round| match rounds {
        _ if step.is_final => round == 0,
        Some(rounds) => round < usize::from(rounds),
        None => limit.allows(round, MAX_ROUNDS),
    };
    let mut samples: [[Vec<Sample>; 2]; 2] = Default::default();
    for round in (0..).take_while(|round| is_wanted(*round)) {
        for client in order(round, clients.len()) {
            let name = clients[client];
            let taken = sample(step, name, worlds).await.context(name)?;
            for (series, sample) in samples[client].iter_mut().zip(taken) {
                series.push(sample);
            }
        }
    }

    let [shoal, docker] = samples.map(|sizes| Costs::medians(&sizes));
    Ok(Row {
        title: step.title(),
        shoal: shoal.context("no sample was taken")?,
        docker,
    })
}

/// Takes one sample on each cluster. Only the untimed scripts run side by side.
async fn sample(step: &Step, client: &str, worlds: &mut [World<'_>]) -> Result<Vec<Sample>> {
    let samples = async {
        let preparations = worlds.iter_mut().map(|world| world.prepare(step));
        on_both(preparations).await.context("preparation")?;

        let mut samples = Vec::new();
        for world in &*worlds {
            samples.push(world.sample(step, client).await);
        }
        with_scales(samples)
    };
    let samples = samples.await;

    // Later steps need the original state, also after a failure.
    let restored = on_both(worlds.iter().map(|world| world.restore(step))).await;
    let samples = samples?;
    restored.context("clean-up")?;
    Ok(samples)
}

/// Lets the work of each cluster finish, even if the other one fails.
async fn on_both<T>(work: impl IntoIterator<Item: Future<Output = Result<T>>>) -> Result<Vec<T>> {
    with_scales(join_all(work).await)
}

fn with_scales<T>(results: Vec<Result<T>>) -> Result<Vec<T>> {
    let results = results.into_iter().zip(SCALES);
    results
        .map(|(result, scale)| result.with_context(|| format!("scale {scale}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{step::command, *};

    fn selected(names: &[&str]) -> Result<Vec<String>> {
        let steps = ["ps", "project ps", "project env ls", "pause"].map(|name| command(name, ""));
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        Ok(select(steps.into(), &names)?
            .iter()
            .map(Step::title)
            .collect())
    }

    #[test]
    fn names_select_by_whole_leading_words() {
        assert_eq!(
            selected(&["project env", "ps"]).unwrap(),
            ["ps", "project env ls"]
        );
        assert_eq!(selected(&[]).unwrap().len(), 4);
    }

    #[test]
    fn a_name_that_selects_nothing_is_refused() {
        let error = selected(&["ps", "p"]).unwrap_err();
        assert_eq!(error.to_string(), "--commands: the sweep runs no \"p\"");
    }
}
