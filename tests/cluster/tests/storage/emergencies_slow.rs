//! The emergencies of `docs/recover.md`, on one, two and three servers.

use cluster_tests::{
    S3,
    line::{contains_all, refused},
};

use super::{
    emergencies::{logins, lose_the_only_manager, project},
    recover_slow::Site,
};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn two_workers_continue_with_their_newer_data() {
    lose_the_only_manager(3);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn accidents_are_undone_on_any_number_of_servers() {
    for count in 1..=3 {
        let project =
            project("", &format!("node.hostname==node{count}")) + "x-restore-points: all\n";
        let site = Site::deploy(count, &logins(1..=count), &project);
        site.append("saved");
        site.back_up();
        site.append("mistake");
        site.sh("cd app; shoal project restore --yes");
        assert_eq!(site.words(), ["saved"; 2]);

        site.sh(
            "mkdir next; printf 'FROM busybox:musl\\nENV VERSION=2' >next/Dockerfile
            shoal build -t busybox:next next
            cd app; sed -i s/:musl/:next/ compose.yaml; shoal deploy --yes",
        );
        site.append("migrated");
        site.sh("cd app; shoal deploy --rollback --with-data --yes");
        assert_eq!(site.words(), ["saved"; 2]);
    }
}

/// Loses `node2`, which has both volumes. `prepare` runs before the loss, and `repair` after it.
fn lose_a_home(count: usize, prepare: &str, repair: impl Fn(&Site)) {
    let site = Site::deploy(count, &logins(1..=2), &project("", ""));
    site.sh(prepare);
    site.place("app_rows", "node2");
    site.place("app_files", "node2");
    site.append("saved");
    site.back_up();
    site.append("newer");
    site.wait_for_replica("newer");

    site.servers.server(1).wipe();
    repair(&site);
    site.eventually("shoal volume failover --yes app_rows");
    site.sh("shoal volume restore app_files --from latest");
    assert_eq!(site.words(), ["saved newer", "saved"]);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_manager_of_two_servers_takes_over_the_volumes() {
    lose_a_home(2, "true", |_| {});
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_witness_keeps_the_quorum_when_a_home_is_lost() {
    let prepare = "shoal node add --no-check --role manager root@node3
        shoal node update --availability drain node3
        shoal node promote node2";
    lose_a_home(3, prepare, |site| {
        assert_eq!(site.servers.server(2).sh("shoal ps -q"), "");
    });
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn one_of_two_managers_forces_a_new_cluster() {
    lose_a_home(2, "shoal node promote node2", |site| {
        let address = site.servers.server(0).address();
        site.sh(&format!(
            "shoal swarm init --force-new-cluster --advertise-addr {address}"
        ));
        site.eventually("shoal node rm --force node2");
    });
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn two_servers_with_constraints_are_recovered_onto_one() {
    let project = project(
        "node.hostname==node1",
        "node.hostname!=node1, node.role==worker",
    );
    let site = Site::deploy(3, &logins(1..=2), &project);
    site.append("saved");
    site.back_up();
    site.servers.server(0).wipe();
    site.servers.server(1).wipe();

    let [(user, id), (secret, key)] = S3::CREDENTIALS;
    let plan = site.sh(&format!(
        r#"sed -i -E 's/("secret": *")/\1outdated/' rec
        {user}={id} {secret}={key} shoal recover -y --node node2=node3 rec root@node3 2>&1"#
    ));
    contains_all(&plan, &["refuses the credentials"]);
    assert_eq!(site.words(), ["saved"; 2]);

    let plan = site.sh("cd app; shoal deploy --plan 2>&1");
    assert!(!plan.contains("new content"), "{plan}");
    site.sh(
        "cd app; sed -i s/1d/2d/ compose.yaml; shoal deploy --yes && shoal deploy --rollback --yes",
    );
    assert_eq!(site.words(), ["saved"; 2]);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_earlier_time_recovers_the_deployment_of_the_data() {
    let site = Site::deploy(2, &logins(1..=2), &project("", "node.hostname==node2"));
    site.place("app_rows", "node1");
    site.sh("shoal project -p app env set --service db VERSION=1");
    site.append("saved");
    site.back_up();
    site.sh("shoal project -p app env set --service db VERSION=2; shoal backup run _cluster");
    let at = site.sh("sleep 1; date -u +%FT%TZ");
    site.append("newer");
    site.wait_for_replica("newer");
    site.servers.server(0).wipe();

    let too_early = "shoal recover -y --at 2020-01-01 rec root@node2";
    refused(&site.servers.try_sh(too_early), "none that --at");
    site.sh("shoal recover -y rec root@node1");
    let too_late = "shoal recover -y rec root@node1 root@node2";
    refused(&site.servers.try_sh(too_late), "recovered without its data");
    site.servers.server(0).wipe();

    site.sh(&format!(
        "shoal recover -y --at {} rec root@node2",
        at.trim()
    ));
    assert_eq!(site.words(), ["saved"; 2]);
    site.sh("cd app; shoal deploy --yes");
    site.sh("shoal exec app_db env | grep VERSION=1");
    for volume in ["app_rows", "app_files"] {
        site.sh(&format!(
            "shoal volume snapshot ls {volume} | grep before-restore"
        ));
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_successor_outranks_the_cluster_that_kept_running() {
    let site = Site::deploy(2, "root@node1", &project("", ""));
    site.append("old");
    site.back_up();
    site.sh("shoal recover -y rec root@node2");
    site.append("new");
    site.sh("shoal backup run");

    for context in ["node1", "node2", "node1"] {
        site.sh(&format!("shoal --context {context} backup run _cluster"));
        site.eventually(&format!(
            "shoal --context {context} status | grep 'another swarm'"
        ));
    }

    site.servers.server(1).wipe();
    contains_all(&site.sh("shoal recover -y rec root@node2"), &["--cluster"]);
    assert_eq!(site.words(), ["old new"; 2]);
}
