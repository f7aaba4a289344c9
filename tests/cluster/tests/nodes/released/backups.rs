//! The backups and recovery files of every release since 0.4.0, which introduced them.

use std::{fs, path::PathBuf};

use cluster_tests::{Servers, line::shoal};

use super::{open_with_files, releases, unpack, version};

fn fixtures() -> Vec<PathBuf> {
    let mut releases = releases();
    releases.retain(|release| version(release) >= "0.4.0");
    releases
        .iter()
        .map(|own| own.join("backups.tar.zst"))
        .collect()
}

#[test]
fn the_backups_of_each_release_are_restored_and_continued_after_an_upgrade() {
    for fixture in fixtures() {
        let host = open_with_files(&fixture);
        let restore = |name: &str| {
            shoal(
                &host,
                &format!("volume restore data --from latest --as {name}"),
            );
            fs::read_to_string(format!("{}/volumes/{name}/_data/rows", host.data_root())).unwrap()
        };

        assert_eq!(restore("old"), "saved\n", "{}", fixture.display());
        shoal(&host, "backup run data");
        assert_eq!(restore("new"), "live\n", "{}", fixture.display());
    }
}

#[test]
fn a_lost_cluster_of_each_release_is_recovered_from_its_recovery_file() {
    for fixture in fixtures() {
        let servers = Servers::new(1);
        let sh = |script: &str| servers.try_sh(script).success(script);
        unpack(&fixture, servers.home());
        sh("tar -c srv/backups | ssh root@node1 tar -xC /");

        sh("shoal recover --yes srv/recovery root@node1");
        let task = "$(shoal inspect --format {{.State.Pid}} $(shoal ps --quiet))";
        let read = format!("cd /proc/{task}/root; cat data/rows run/secrets/key");
        let files = servers.server(0).sh(&read);
        assert_eq!(files, "saved\ntop secret", "{}", fixture.display());
    }
}
