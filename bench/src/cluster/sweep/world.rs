//! One cluster of the sweep: a manager, a worker, and a spare node that has not joined.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};

use super::{
    fixtures::Fixture,
    meter::{Meter, Sample},
    step::{Step, Target},
};
use crate::{
    cluster::{
        Plan,
        hub::Hub,
        machines::{IMAGE, Machines},
        node::{Node, Side},
        shell::Shell,
        ssh,
    },
    images::Registry,
};

/// The time limit of each script.
const LIMIT: Duration = Duration::from_mins(3);
const MANAGER: usize = 0;
const SPARE: usize = 2;
/// On the manager. Clients and daemons use plain HTTP for a loopback address.
const REGISTRY: &str = "127.0.0.1:5000";
const FUNCTIONS: &str = include_str!("functions.sh");

pub(super) struct World<'a> {
    plan: &'a Plan,
    pub(super) shell: Shell,
    spare_shell: Shell,
    home: PathBuf,
    meter: Meter,
    fixtures: Vec<Fixture>,
    samples: u32,
    /// The last line that the current step's preparation has printed.
    value: String,
    registry: Option<Registry>,
    machines: Machines,
}

impl<'a> World<'a> {
    pub(super) async fn create(plan: &'a Plan, side: &Side, scale: u32) -> Result<Self> {
        let dir = plan.dir.join(format!("sweep-{scale}"));
        let mut machines = Machines::form(side, &dir, 1, 1, &plan.image).await?;
        let mut spare = Node::new(side, SPARE, &dir.join(SPARE.to_string()))?;
        spare.boot(&machines.hub)?;
        spare.answers().await?;
        machines.nodes.push(spare);

        let home = dir.join("home");
        let mut shell_on = |number: usize| {
            let shell = Shell::new(plan, &mut machines.nodes[number], &home, LIMIT)?;
            anyhow::Ok(
                shell
                    .with("SCALE", scale.to_string())
                    .with("IMAGE", IMAGE)
                    .with("REGISTRY", REGISTRY)
                    .with("CGROUP", &plan.cgroup)
                    .with("NODES", &dir)
                    .with("NODE", dir.join(number.to_string()))
                    .with("MANAGER", Hub::address(MANAGER).to_string())
                    .with("SPARE", Hub::address(SPARE).to_string()),
            )
        };
        let (shell, spare_shell) = (shell_on(MANAGER)?, shell_on(SPARE)?);

        let nodes = machines.nodes.iter_mut();
        let nodes = nodes.map(|node| Ok(node.sandbox()?.init()));
        let mut world = Self {
            plan,
            shell,
            spare_shell,
            home,
            meter: Meter::new(nodes.collect::<Result<_>>()?),
            fixtures: Vec::new(),
            samples: 0,
            value: String::new(),
            registry: None,
            machines,
        };
        world.provide(&[Fixture::Content]).await?;
        world.meter.calibrate().await?;
        Ok(world)
    }

    /// Creates those of the fixtures that do not exist yet.
    pub(super) async fn provide(&mut self, fixtures: &[Fixture]) -> Result<()> {
        for fixture in fixtures {
            if !self.fixtures.contains(fixture) {
                let created = self.create_fixture(*fixture).await;
                created.with_context(|| format!("fixture {fixture:?}"))?;
                self.fixtures.push(*fixture);
            }
        }
        Ok(())
    }

    async fn create_fixture(&mut self, fixture: Fixture) -> Result<()> {
        let tools = &self.plan.tools;
        match fixture {
            Fixture::Registry if self.registry.is_none() => {
                let sandbox = self.machines.nodes[MANAGER].sandbox()?;
                let place = self.home.join("registry");
                self.registry = Some(Registry::start(sandbox, &place, REGISTRY, tools)?);
            }
            Fixture::Repository => {
                ssh::serve(self.plan, &mut self.machines, SPARE, &self.home)?;
                let link = r#"ln -s "$(command -v git-upload-pack)" /run/bin"#;
                self.spare_shell.run(link).await?;
            }
            _ => {}
        }

        let script = format!("{FUNCTIONS}\n{}", fixture.script());
        self.shell.run(&script).await.map(drop)
    }

    /// Asks the Docker CLI whether it has the step's command.
    pub(super) async fn docker_has(&self, step: &Step) -> Result<bool> {
        let (Target::Command(name), false) = (step.target, step.is_shoal_only) else {
            return Ok(false);
        };
        let mut help = self.shell.start(&format!("docker {name} --help"))?;
        help.wait().await?;
        Ok(is_usage_of(&help.output(), name))
    }

    /// Runs the script before a step, for a new sample.
    pub(super) async fn prepare(&mut self, step: &Step) -> Result<()> {
        self.samples += 1;
        let printed = self.untimed(step, step.before).await?;
        printed
            .lines()
            .last()
            .unwrap_or_default()
            .clone_into(&mut self.value);
        Ok(())
    }

    /// Times a prepared step with `client`.
    pub(super) async fn sample(&self, step: &Step, client: &str) -> Result<Sample> {
        let node = if step.is_on_spare { SPARE } else { MANAGER };
        let place = (&self.shell_for(step), &self.machines.nodes[node].engine);
        let script = format!("cd {}; {}", step.dir, step.script(client));
        self.meter.sample(place, step, &script).await
    }

    /// Runs the script after a step.
    pub(super) async fn restore(&self, step: &Step) -> Result<()> {
        self.untimed(step, step.after).await.map(drop)
    }

    async fn untimed(&self, step: &Step, script: &str) -> Result<String> {
        if script.is_empty() {
            return Ok(String::new());
        }
        let script = format!("{FUNCTIONS}\ncd {}; {script}", step.dir);
        self.shell_for(step).run(&script).await
    }

    fn shell_for(&self, step: &Step) -> Shell {
        let shell = if step.is_on_spare {
            &self.spare_shell
        } else {
            &self.shell
        };
        shell
            .with("N", self.samples.to_string())
            .with("VALUE", &self.value)
    }
}

/// For an unknown command, the Docker CLI prints the usage of the nearest one that it has.
fn is_usage_of(help: &str, name: &str) -> bool {
    let usage = help.lines().find_map(|line| line.strip_prefix("Usage:"));
    let mut words = usage.unwrap_or_default().split_whitespace();
    words.any(|word| name.rsplit(' ').next() == Some(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_a_parent_does_not_count() {
        assert!(is_usage_of(
            "\nUsage:  docker config ls [OPTIONS]\n",
            "config ls"
        ));
        assert!(is_usage_of("Usage:  docker buildx build PATH\n", "build"));
        assert!(!is_usage_of(
            "Usage:  docker config COMMAND\n",
            "config update"
        ));
        assert!(!is_usage_of(
            "docker: unknown command: docker deploy\n",
            "deploy"
        ));
    }
}
