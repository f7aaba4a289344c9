//! The commands of each operation. Each one starts and ends with a running site.

use std::{
    fs::File,
    io::Read as _,
    process::Command,
    thread,
    time::{Duration, SystemTime},
};

use cluster_tests::{Cluster, line::contains_all, wait_for, wait_up_to};

use super::{
    oracle::{Numbers, Page, numbers, planned_image, planned_point},
    site::{NODES, Outcome, Site},
    steps::{Disturbance, Operation, Step},
    user::{TIMEOUT, User},
};

/// `--no-check` is needed because no DNS server knows the site's name.
pub(super) const DEPLOY: &str = "deploy --safe --no-check";

/// The program of a release that cannot start.
const BROKEN: &str = "/missing";

pub(super) const PLAIN_DEPLOYMENT: Step = Step {
    operation: Operation::Deploy,
    disturbance: None,
    lines: 0,
    delay: Duration::ZERO,
    choice: 0,
};

impl Site {
    pub(super) fn first_deployment(&self) {
        let mut user = User::new(self, 0, "shop".to_owned(), PLAIN_DEPLOYMENT);
        user.deploy();
        user.check();
    }

    pub(super) fn perform(&self, step: Step) {
        let mut user = User::new(self, 0, self.name(), step);
        if step.operation.discards_writes() {
            user.perform(step.operation);
        } else {
            self.with_visitor(|| user.perform(step.operation));
        }
        user.check();
    }

    pub(super) fn remove(&self) {
        let mut user = User::new(self, 0, self.name(), PLAIN_DEPLOYMENT);
        user.insist("backup off");
        user.delete(&self.name());
    }

    /// Returns whether a project has services, or with `volume ls --cluster`, volumes.
    fn lists(&self, list: &str, project: &str) -> bool {
        let names = self.read(&format!("{list} --format {{{{.Name}}}}")).text;
        names.contains(&format!("{project}_"))
    }

    /// Returns the name and the home of each volume of a project.
    fn homes(&self, project: &str) -> Vec<[String; 2]> {
        let volumes = self.read("volume ls --cluster --format json").rows();
        volumes
            .iter()
            .map(|row| ["Name", "Home"].map(|key| row[key].as_str().unwrap().to_owned()))
            .filter(|[name, _]| name.starts_with(&format!("{project}_")))
            .collect()
    }
}

impl Operation {
    /// A write during these operations may belong to the discarded data, so they have no visitor.
    fn discards_writes(self) -> bool {
        matches!(
            self,
            Self::RollbackWithData
                | Self::Restore
                | Self::RestoreAndUndo
                | Self::DeleteAndRestore
                | Self::RestoreBetweenSteps
                | Self::RenameAndUndo
        )
    }
}

impl User<'_> {
    pub(super) fn perform(&mut self, operation: Operation) {
        match operation {
            Operation::Deploy => {
                self.commit("httpd");
                self.change(DEPLOY);
            }
            Operation::DeployBroken => {
                self.commit(BROKEN);
                let outcome = self.disturbed().attempt(DEPLOY);
                assert!(
                    !outcome.is_ok,
                    "DOWN: a release that cannot start has exit status 0"
                );
                self.commit("httpd");
                self.repair();
            }
            Operation::Rollback => self.roll_back(),
            Operation::RollbackWithData => {
                if self.pick(&[true, false]) {
                    self.site.with_visitor(|| self.deploy());
                    self.check();
                }
                self.disturbed()
                    .restore("deploy --rollback --with-data --yes --no-check");
            }
            Operation::Restore => {
                let line = self.choose_restore();
                self.disturbed().restore(&line);
            }
            Operation::RestoreAndUndo => self.restore_and_undo(),
            Operation::SetVariable => self.set_variable(),
            Operation::SetDataDirectory => {
                self.try_change(
                    "project env set --safe --service db PGDATA=/var/lib/postgresql/data/new",
                );
            }
            Operation::ScaleWeb => {
                self.try_change(&format!("project scale web={}", self.pick(&[1, 2])));
            }
            Operation::ScaleToZero => {
                self.disturbed().insist("project scale web=0");
                self.commit("httpd");
                self.insist(self.pick(&["project scale web=1", DEPLOY]));
            }
            Operation::ScaleDatabase => self.try_change("project scale db=2"),
            Operation::Restart => self.change(&format!(
                "project restart {}",
                self.pick(&["", "web", "db"])
            )),
            Operation::Rename => self.rename(),
            Operation::RenameAndUndo => self.rename_and_undo(),
            Operation::Fork => self.fork(),
            Operation::DownAndDeploy => {
                self.disturbed().attempt("project down --yes");
                self.deploy();
            }
            Operation::DeleteAndRestore => self.delete_and_restore(),
            Operation::StopAndStart => self.stop_and_start(),
            Operation::List => {
                self.disturbed().insist("project ls");
                contains_all(
                    &self.site.read("project ls").text,
                    &[&self.project, "shop.test"],
                );
            }
            Operation::Drain => self.drain(),
            Operation::DrainDuringMigration => self.drain_during_migration(),
            Operation::Move => self.disturbed().move_volume(),
            Operation::Export => self.export(),
            Operation::DeployWithEmptyName => self.deploy_with_empty_name(),
            Operation::RestoreBetweenSteps => self.restore_between_steps(),
            Operation::RollbackPastVariable => self.roll_back_past_variable(),
            Operation::RevertLogins => self.revert_logins(),
            Operation::DeletePage => self.delete_page(),
            Operation::DeployCopy => self.deploy_copy(),
            Operation::ReplaceHostPath => self.replace_host_path(),
            Operation::RestoreWithoutRoute => self.restore_without_route(),
            Operation::Backup => self.change("backup run"),
        }
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.step.choice % items.len()].clone()
    }

    pub(super) fn deploy(&mut self) {
        self.commit("httpd");
        self.insist(DEPLOY);
    }

    /// Runs a command that must succeed, at the latest when it is repeated.
    fn change(&mut self, line: &str) {
        if !self.disturbed().attempt(line).is_ok && !self.is_second() {
            self.check();
            self.insist(line);
        }
    }

    /// Runs a command that the cluster may refuse.
    fn try_change(&mut self, line: &str) {
        if !self.disturbed().attempt(line).is_ok {
            self.repair();
        }
    }

    /// Checks the site after a command that may have stopped halfway, and deploys again.
    fn repair(&mut self) {
        if self.step.disturbance.is_some() && !self.is_second() {
            self.check();
            self.deploy();
        }
    }

    fn roll_back(&mut self) {
        // After a restore or a rename, only a new deployment gives the rollback a target.
        if !self.is_second() && !self.site.query("deploy --rollback --plan").is_ok {
            self.deploy();
        }
        self.try_change("deploy --rollback --yes --no-check");
    }

    fn set_variable(&mut self) {
        let value = format!("hello{}", self.site.serial());
        self.change(&format!("project env set --safe GREETING={value}"));

        if self.step.disturbance.is_none() {
            assert_eq!(
                self.check().greeting,
                value,
                "RELEASE: the variable has another value"
            );
        }
    }

    fn stop_and_start(&mut self) {
        let disturbs_stop = self.step.choice % 7 < 4;
        self.is_armed = disturbs_stop;
        self.insist("project stop");
        if !matches!(self.step.disturbance, Some(Disturbance::SecondUser(_))) {
            assert!(
                self.site.visit().is_none(),
                "RELEASE: a stopped site answers"
            );
        }

        if self.step.choice.is_multiple_of(5) {
            self.move_volume();
        }
        self.is_armed = !disturbs_stop;
        self.insist("project start");
    }

    /// Removes a project with its data.
    pub(super) fn delete(&mut self, project: &str) {
        self.insist_unless(
            &format!("project -p {project} rm --volumes --yes --accept detach:{project}"),
            |site| {
                !site.lists("service ls", project) && !site.lists("volume ls --cluster", project)
            },
        );
    }

    fn choose_restore(&self) -> String {
        let mut points = self
            .site
            .query("project restore --list --format json")
            .rows();
        points.retain(|point| point["Status"] == "complete");
        if points.is_empty() {
            return "project restore --yes --timeout 90".to_owned();
        }
        format!(
            "project restore --yes --timeout 90 --point {}",
            self.pick(&points)["ID"].as_str().unwrap()
        )
    }

    /// Runs a restore, which the cluster may refuse, and returns whether it has succeeded.
    fn restore(&mut self, line: &str) -> bool {
        let (began, was_disturbed) = (
            SystemTime::now(),
            self.is_armed && self.step.disturbance.is_some(),
        );
        let first = self.attempt(line);
        let Some((point, time)) = planned_point(&first.text) else {
            assert!(!first.is_ok, "the plan names no restore point");
            return false;
        };

        // A restore continues without its client.
        let mut is_ok = first.is_ok;
        if !is_ok && was_disturbed {
            self.wait_for_restore();
            is_ok = self
                .attempt(&format!(
                    "project restore --yes --timeout 90 --point {point}"
                ))
                .is_ok;
        }
        if !is_ok {
            self.wait_for_restore();
        }

        let mut oracle = self.site.oracle();
        let mut kept = oracle.writes_at(parse_time(time));
        if is_ok {
            self.site.count("restores");
        } else {
            kept = &kept & &oracle.writes;
        }
        oracle.discard(began, kept);
        drop(oracle);

        self.start_if_planned_to_stay_down(&first);
        is_ok
    }

    /// A restore point may be from a time when the site was stopped or partly removed, or had a broken
    /// release.
    fn start_if_planned_to_stay_down(&mut self, restore: &Outcome) {
        for line in restore.text.lines() {
            if let Some((_, command)) = line.split_once("To start it: shoal ") {
                self.insist(command);
            }
        }

        let is_broken = |image: &str| {
            self.site
                .query(&format!("image inspect {image}"))
                .text
                .contains(BROKEN)
        };
        if restore.text.contains("  Remove service ")
            || (!restore.is_ok && planned_image(&restore.text).is_some_and(is_broken))
        {
            self.deploy();
        }
    }

    fn wait_for_restore(&self) {
        let list = || {
            thread::sleep(Duration::from_secs(1));
            self.site.read("project restore --list --quiet").text
        };
        wait_up_to(TIMEOUT, "the restore to end", list, |text| {
            !text.contains("is being restored")
        });
    }

    fn restore_and_undo(&mut self) {
        let replaced = self.site.oracle().writes.clone();
        if !self.restore(&self.choose_restore()) {
            return;
        }
        self.check();

        let began = SystemTime::now();
        if self
            .disturbed()
            .restore("project restore --yes --timeout 90 --undo")
        {
            self.site.oracle().discard(began, replaced);
        }
    }

    fn delete_and_restore(&mut self) {
        let project = self.project.clone();
        self.insist(&format!("backup run {project}_rows"));
        let points = self
            .site
            .read("project restore --list --format json")
            .rows();
        let point = points
            .iter()
            .find(|point| point["Cause"] == "backup" && point["Status"] == "complete");
        let point = point.expect("LOST: the backup is not a restore point")["ID"]
            .as_str()
            .unwrap();

        let began = SystemTime::now();
        self.disturbed().delete(&project);
        self.insist(&format!(
            "project restore --yes --timeout 90 --point {point}"
        ));
        // A second user can deploy the project again, whose points then have no data.
        self.site.oracle().add_period(began, Numbers::new());
    }

    fn rename(&mut self) {
        let (began, writes) = (SystemTime::now(), self.site.oracle().writes.clone());
        // Each further name would need new backup repositories, which cost much CPU time.
        let old = self.project.clone();
        let new = if old == "shop" { "store" } else { "shop" };

        let line = format!("project rename --yes {new}");
        let outcome = self.disturbed().attempt(&line);
        if !outcome.is_ok {
            // The user believes that the new project has the data.
            if outcome.text.contains("Copying volume") && self.pick(&[true, false]) {
                self.attempt("project rm --volumes --yes");
            }
            self.check();
            // After a rollback or a restore, the services may lack a stored value.
            if self
                .site
                .query(&format!("project rename --plan {new}"))
                .text
                .contains("run shoal deploy first")
            {
                self.deploy();
            }
            self.insist_unless(&line, |site| !site.lists("service ls", &old));
        }

        self.check();
        assert_eq!(
            self.site.name(),
            new,
            "RELEASE: the old project still serves"
        );
        self.delete(&old);
        self.site.oracle().add_period(began, writes);
    }

    fn rename_and_undo(&mut self) {
        let (began, new) = (SystemTime::now(), format!("shop{}", self.site.serial()));
        let (kept, mut releases) = {
            let oracle = self.site.oracle();
            (oracle.writes.clone(), oracle.releases.clone())
        };

        let disturbs_rename = self.pick(&[true, false]);
        self.is_armed = disturbs_rename;
        if self.attempt(&format!("project rename --yes {new}")).is_ok {
            self.check();
        }

        self.is_armed = !disturbs_rename;
        self.insist_unless(&format!("project rename --yes --undo {new}"), |site| {
            !site.lists("service ls", &new)
        });
        self.site.oracle().discard(began, kept);
        self.site.oracle().releases.append(&mut releases);

        self.check();
        assert_eq!(
            self.site.name(),
            self.project,
            "RELEASE: the new project still serves"
        );
        self.delete(&new);
    }

    /// Returns the writes that a copy must have if it starts now.
    fn writes_to_copy(&self) -> Numbers {
        if self.step.operation.discards_writes() {
            return Numbers::new();
        }
        self.site.oracle().writes.clone()
    }

    fn fork(&mut self) {
        let (writes, fork) = (self.writes_to_copy(), format!("fork{}", self.site.serial()));
        let is_forked = self
            .disturbed()
            .attempt(&format!("project fork --timeout 30 {fork}"))
            .is_ok;

        // A drain removes forks, and another user may have stopped or broken the original.
        let line = format!("project -p {fork} exec -T web /www/cgi-bin/index.cgi");
        let read = || Page::parse(&self.site.query(&line).text);
        let page = match (is_forked, self.step.disturbance) {
            (false, _) => None,
            (true, None) => wait_for("the fork's page", read, Option::is_some),
            (true, Some(_)) => read(),
        };
        if let Some(page) = page {
            page.assert_has(&writes);
            self.site.count("compared forks");
        }
        self.delete(&fork);
    }

    fn export(&mut self) {
        let writes = self.writes_to_copy();
        let archive = format!("../export{}.tar", self.node);
        let volume = format!("{}_{}", self.project, self.pick(&["rows", "uploads"]));
        if !self
            .disturbed()
            .insist(&format!("volume export --output {archive} {volume}"))
        {
            return;
        }

        let file = File::open(self.site.checkout(self.node).join(archive)).unwrap();
        let mut content = String::new();
        for entry in tar::Archive::new(file).entries().unwrap() {
            entry.unwrap().read_to_string(&mut content).unwrap();
        }
        let missing = &writes - &numbers(&content);
        assert!(
            missing.is_empty(),
            "LOST: the export of {volume} lacks {missing:?}"
        );
        self.site.count("compared exports");
    }

    fn move_volume(&mut self) {
        let homes = self.site.homes(&self.project);
        if homes.is_empty() {
            return;
        }

        let [volume, home] = self.pick(&homes);
        let others: Vec<_> = (0..NODES)
            .map(Cluster::hostname)
            .filter(|node| *node != home)
            .collect();
        let target = &others[self.step.choice / 2 % others.len()];
        let (project, moved) = (self.project.clone(), [volume.clone(), target.clone()]);
        self.insist_unless(&format!("volume move {volume} {target}"), |site| {
            site.homes(&project).contains(&moved)
        });
    }

    fn drain(&mut self) {
        let mut homes = self.site.homes(&self.project);
        homes.retain(|[_, home]| !home.is_empty());
        if homes.is_empty() {
            return;
        }

        let [_, node] = self.pick(&homes);
        self.disturbed()
            .insist(&format!("node update --availability drain {node}"));
        if self.step.disturbance == Some(Disturbance::SecondUser(Operation::Drain)) {
            // The other user may remove the services, or end the drain, so no volume has to move.
            thread::sleep(Duration::from_secs(2));
        } else {
            let homes = || self.site.homes(&self.project);
            wait_up_to(TIMEOUT, "the drain", homes, |homes| {
                homes.iter().all(|[_, home]| *home != node)
            });
        }

        let line = format!("node update --availability active {node}");
        wait_for(&line, || self.attempt(&line), |outcome| outcome.is_ok);
    }
}

fn parse_time(text: &str) -> SystemTime {
    let output = Command::new("date")
        .args(["+%s", "--date", text])
        .output()
        .unwrap();
    let seconds = String::from_utf8_lossy(&output.stdout).trim().parse();
    SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.expect("the plan has a time"))
}
