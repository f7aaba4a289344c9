//! The operations in which a second event has to arrive at a certain moment.

use std::{fs, thread};

use cluster_tests::wait_up_to;

use super::{
    operations::DEPLOY,
    user::{TIMEOUT, User},
};

impl User<'_> {
    /// The migration shares no volume, so no move of data holds it on its node.
    pub(super) fn drain_during_migration(&mut self) {
        let file = "services:
  migrate: {image: site, command: sleep 8, stop_signal: SIGKILL}
  web: {depends_on: {migrate: {condition: service_completed_successfully}}}";
        fs::write(self.site.checkout(self.node).join("migration.yaml"), file).unwrap();
        self.commit("httpd");
        self.insist(DEPLOY);
        let (site, service) = (self.site, format!("{}_migrate", self.project));
        let tasks = || {
            site.query(&format!(
                "service ps {service} --format {{{{.Node}}}}:{{{{.CurrentState}}}}"
            ))
            .text
        };

        let node = thread::scope(|scope| {
            let drain = scope.spawn(|| {
                let running = wait_up_to(TIMEOUT, "the migration", tasks, |text| {
                    text.contains(":Running")
                });
                let node = running.split(':').next().unwrap().to_owned();
                site.read(&format!("node update --availability drain {node}"));

                let history = site
                    .read(&format!("project -p {} history", site.name()))
                    .text;
                assert!(!history.contains("--dismiss"), "ADVICE: {history}");
                node
            });
            self.attempt(&format!("{DEPLOY} -f compose.yaml -f migration.yaml"));
            drain.join().unwrap()
        });
        // A restore may have brought back the record of an earlier run, which has no node.
        let runs = tasks();
        let count = runs.lines().filter(|line| !line.starts_with(':')).count();
        assert!(
            runs.starts_with(&format!("{node}:Complete")) && count == 1,
            "MIGRATION: it has not run exactly once: {runs}"
        );

        self.insist(&format!("node update --availability active {node}"));
        self.insist(&format!("{DEPLOY} --prune --accept setting:migration.yaml"));
    }

    /// The restore discards the work of the first step, which has succeeded.
    pub(super) fn restore_between_steps(&mut self) {
        let (id, volume) = (self.site.serial(), format!("{}_uploads", self.project));
        let file = format!(
            "services: {{web: {{pre_start: [{{command: touch /uploads/table{id}}}, {{command: rm /uploads/fix{id}}}]}}}}"
        );
        fs::write(self.site.checkout(self.node).join("steps.yaml"), file).unwrap();
        let deploy = format!("{DEPLOY} -f compose.yaml -f steps.yaml");
        self.deploy();

        let failed = self.attempt(&deploy).text;
        let point = failed
            .split_once("Created restore point ")
            .and_then(|(_, rest)| rest.split(". ").next())
            .unwrap();
        self.insist(&format!("volume restore {volume} --from {point}"));
        self.insist(&format!("project exec -T web touch /uploads/fix{id}"));
        self.insist(&deploy);

        let files = self.site.read("project exec -T web ls /uploads").text;
        assert!(
            files.contains(&format!("table{id}")),
            "MIGRATION: a discarded step was skipped"
        );
        self.insist(&format!("{DEPLOY} --accept setting:steps.yaml"));
    }
}
