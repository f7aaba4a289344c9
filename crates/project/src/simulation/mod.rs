//! Applies random edits and mistakes to a project, among rollbacks, restarts and failed releases.
//!
//! After each `deploy --yes`, every service has its data, its own secrets and the intended image,
//! or else nothing has changed. `SHOAL_SEEDS=0..20000` selects the seeds.

pub(crate) mod application;
pub(crate) mod cluster;
pub(crate) mod edits;
mod interruptions;
#[cfg(unix)]
pub(crate) mod projects;
mod stopped;
pub(crate) mod variables;

use std::path::Path;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::json;
use shoal_compose::variables::find;

use self::{
    application::Application,
    cluster::{Cluster, Planned},
    edits::{EDITS, MISTAKES, Project},
    variables::given,
};
use crate::{
    error::Result,
    model::{
        hazard::Kind,
        options::Options,
        stack::Stack,
        step::{Plan, Step},
    },
    plan::{
        adjust::Adjustment,
        hazards::{self, view::View},
        rollback,
        safety::Safety,
        undo::undo,
        variables::kept,
    },
};

pub(crate) const STACK: Stack<'static> = Stack("shop");
const SAFE: Safety = Safety { accept: Vec::new() };
const STEPS: u32 = 6;

pub(crate) struct World<'a> {
    root: &'a Path,
    rng: StdRng,
    cluster: Cluster,
    application: Application,
    /// What should be running now, and what ran at the time of each record.
    live: Project,
    recorded: Vec<Project>,
    log: Vec<String>,
}

impl Drop for World<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log.join("\n"));
        }
    }
}

impl World<'_> {
    /// Returns whether all services have started.
    fn execute(&mut self, plan: &Plan) -> bool {
        self.application.stopping.clear();
        let have_started = plan.steps.iter().all(|step| {
            match step {
                Step::Remove(old) => self.application.stopping.push((**old).clone()),
                Step::AwaitStop(old) => {
                    self.application.stopping.retain(|other| other.id != old.id);
                }
                _ => {}
            }
            self.cluster
                .perform(step)
                .is_none_or(|service| self.application.start(&mut self.cluster, &service))
        });

        self.cluster.locate_variables();
        have_started
    }

    fn commit(&mut self, names: &[String], project: Project) {
        self.cluster.record(names);
        self.recorded.push(project.clone());
        self.live = project;
    }

    /// Plans `deploy --yes`, and adds `--carry-data` if `carries`.
    fn plan(&mut self, file: &Path, mut options: Options, carries: bool) -> Result<Planned> {
        options.carries_data = carries;
        let planned = self.cluster.plan(file, STACK.0, &options)?;
        SAFE.check(&planned.hazards)?;
        self.cluster.remember(&planned.carried);
        Ok(planned)
    }

    fn edit(&mut self, number: u32) {
        let mut project = self.live.clone();
        for (name, edit) in EDITS.sample(&mut self.rng, 2) {
            self.log.push((*name).to_owned());
            edit(&mut project, number);
        }
        let mut files = project.files();
        // A stored password takes precedence over the one in `.env`.
        if find(&self.cluster.variables, "", "PASSWORD").is_some() {
            project.password = self.live.password;
        }

        let mistake = MISTAKES
            .choose(&mut self.rng)
            .filter(|_| self.rng.random_bool(0.4));
        if let Some((name, make)) = mistake {
            self.log.push(format!("mistake: {name}"));
            make(&mut files);
        }
        let (is_broken, prunes) = (self.rng.random_bool(0.2), self.rng.random());
        if is_broken {
            files.services["web"]["environment"]["BROKEN"] = json!(1);
        }
        self.log
            .push(format!("deploy, broken: {is_broken}, prunes: {prunes}"));

        let file = project.write(self.root, files);
        let planned = match self.plan(
            &file,
            Options {
                prunes,
                ..Options::default()
            },
            mistake.is_none(),
        ) {
            Ok(planned) => planned,
            Err(error) => return assert!(mistake.is_some(), "false alarm: {error}"),
        };
        // These mistakes merely leave out an edit that was never deployed.
        match mistake.map(|mistake| mistake.0) {
            Some("use an old .env") => project.password = self.live.password,
            Some("use an old key file") => project.key = self.live.key,
            Some("delete the cache") => {
                (project.cache, project.cache_version, project.cache_volume) = (
                    self.live.cache,
                    self.live.cache_version,
                    self.live.cache_volume,
                );
            }
            _ => {}
        }

        let lines = planned.plan.lines().join("\n");
        assert!(
            !lines.contains("variable PASSWORD"),
            "an edit changes no stored value:\n{lines}"
        );

        let before = self.cluster.stack.clone();
        if self.execute(&planned.plan) {
            return self.commit(&planned.names, project);
        }
        let plan = undo(
            &before,
            &self.cluster.stack,
            &planned.names,
            &self.cluster.history,
        )
        .unwrap();
        assert!(self.execute(&plan));
        // The servers start before the web server fails, and have converted their files.
        (self.live.db_version, self.live.cache_version) =
            (project.db_version, project.cache_version);
    }

    /// With `is_safe`, only the loss of the logs and an older web server are accepted.
    fn roll_back(&mut self, index: usize, keeps_variables: bool, is_safe: bool) {
        self.log.push(format!(
            "roll back to {index}, keeps variables: {keeps_variables}"
        ));
        let Cluster {
            stack,
            history,
            variables,
            ..
        } = &self.cluster;
        let mut record = history.records[index].clone();
        if keeps_variables {
            kept::apply(&mut record.services, &stack.services, &STACK, variables).unwrap();
        }

        let (plan, names) = rollback::plan(&record, history, stack).unwrap();
        let hazards = hazards::find(&View::of(&self.cluster.survey(STACK.0), &plan));
        assert!(
            !keeps_variables || hazards.iter().all(|hazard| hazard.kind != Kind::Secret),
            "{hazards:?}"
        );
        if is_safe
            && hazards.iter().any(|hazard| {
                hazard.id != "detach:shop_logs" && !hazard.id.starts_with("downgrade:shop_web")
            })
        {
            return;
        }

        assert!(self.execute(&plan));
        let mut project = self.recorded[index].clone();
        (project.password, project.key) = (self.live.password, self.live.key);
        if names.iter().all(|name| !name.contains("cache")) {
            (project.cache, project.cache_version, project.cache_volume) = (
                self.live.cache,
                self.live.cache_version,
                self.live.cache_volume,
            );
        }
        self.commit(&names, project);
    }

    /// Deploys `project` as `--yes` does.
    fn force(&mut self, project: Project, options: &Options) {
        let file = project.write(self.root, project.files());
        let planned = self.cluster.plan(&file, STACK.0, options).unwrap();
        assert!(self.execute(&planned.plan));
        self.commit(&planned.names, project);
    }

    fn step(&mut self, number: u32) {
        let mut project = self.live.clone();
        match self.rng.random_range(0..17) {
            0 | 1 => {
                let (index, keeps) = (
                    self.rng.random_range(0..self.recorded.len()),
                    self.rng.random(),
                );
                self.roll_back(index, keeps, true);
            }
            2 => {
                self.log.push("env set".to_owned());
                project.password = number;
                self.set(&[given("PASSWORD", &format!("word{number}"), "")], project);
            }
            3 => {
                self.log.push("restart".to_owned());
                let old = self.cluster.stack.services.choose(&mut self.rng).unwrap();
                let restart = Adjustment::Restart(vec![old.spec.name.clone()]);
                let plan = restart.plan(&self.cluster.survey(STACK.0)).unwrap();
                assert!(self.execute(&plan));
            }
            4 => {
                self.log.push(
                    "deploy only the web server, then rename the volume with --yes".to_owned(),
                );
                project.web_version = number;
                let mut renamed = project.clone();
                renamed.volume = number;
                self.force(
                    renamed.clone(),
                    &Options {
                        services: vec![format!("web{}", project.web)],
                        ..Options::default()
                    },
                );
                self.application.check(&self.cluster, &project);

                let good = self.recorded.len() - 1;
                self.recorded[good] = project;
                self.force(renamed, &Options::default());
                self.roll_back(good, false, false);
            }
            5 => self.import(".env"),
            6 => self.import("stats.env"),
            7 => self.import(".env.staging"),
            _ => self.edit(number),
        }
    }
}

#[test]
fn no_edit_or_mistake_damages_the_application() {
    let root = tempfile::tempdir().unwrap();

    for seed in seeds() {
        let mut world = World {
            root: root.path(),
            rng: StdRng::seed_from_u64(seed),
            cluster: Cluster::default(),
            application: Application::default(),
            live: Project::default(),
            recorded: Vec::new(),
            log: vec![format!("seed {seed}")],
        };
        world
            .cluster
            .change_variable(&given("ROOT", "root-secret", ""));
        world.cluster.has_protected_data = seed % 2 == 0;
        world.force(Project::default(), &Options::default());

        for number in 1..=STEPS {
            world.step(number);
            world.application.check(&world.cluster, &world.live);
        }
    }
}

fn seeds() -> std::ops::Range<u64> {
    let seeds = std::env::var("SHOAL_SEEDS").unwrap_or_else(|_| "0..100".to_owned());
    let (first, end) = seeds.split_once("..").unwrap();
    first.parse().unwrap()..end.parse().unwrap()
}
