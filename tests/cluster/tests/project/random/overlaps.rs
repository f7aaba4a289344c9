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
        let runs = tasks();
        assert!(
            runs.starts_with(&format!("{node}:Complete")) && runs.lines().count() == 1,
            "MIGRATION: it has not run exactly once: {runs}"
        );

        self.insist(&format!("node update --availability active {node}"));
        self.insist(&format!("{DEPLOY} --prune --accept setting:migration.yaml"));
    }
}
