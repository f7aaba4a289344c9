//! A migration that the previous release has left unfinished.

use nix::sys::signal::Signal;

use super::{Docker, MIGRATE, Servers, inserts, interrupt, sh};
use crate::nodes::released::with_releases::previous_release;

#[test]
fn a_migration_of_the_previous_release_is_finished_after_an_upgrade() {
    // Before the commit, the next run creates the services again. After it, that only starts them.
    for phase in ["Copying the data", "Starting"] {
        let servers = &Servers::new(2);
        let (_docker, source) = (Docker::start(servers), servers.server(0));
        let old = previous_release(servers.home()).display().to_string();
        sh(servers, &format!("{old} node add root@node2"));
        source.sh("cd /srv/shop; docker-compose up --detach; docker exec shop-web-1 sh -c 'echo photo >/uploads/a'");
        let load = inserts(servers, 5432);

        let command = MIGRATE.replacen("shoal", &old, 1);
        interrupt(servers, &command, phase, Signal::SIGKILL)
            .wait()
            .unwrap();
        sh(servers, "shoal node add root@node2");
        let listed = sh(servers, "shoal project ls");
        assert!(listed.contains("migrating"), "{listed}");

        sh(servers, MIGRATE);
        load.wait_for_progress("the migration");
        assert_eq!(
            sh(servers, "shoal exec shop_web.1 cat /uploads/a"),
            "photo\n"
        );
        assert_eq!(source.sh("docker ps --quiet"), "");
    }
}
