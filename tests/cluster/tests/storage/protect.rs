//! `x-protect` in a project: its plan, its limits, and what the cluster reports about it.

use std::fs;

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use crate::access::deploy_tokens::{Holder, manager};

/// Writes a project with further `keys` in its service, and returns the command that deploys it.
pub(super) fn project(host: &Host, keys: &str, volume: &str) -> String {
    let text = format!(
        "name: shop
services:
  db:
    image: busybox:1
    command: sleep 1000
    restart: always
    stop_grace_period: 0s
    healthcheck: {{test: 'true', interval: 200ms}}
    volumes: ['data:/data']
    {keys}
volumes:
  data: {{{volume}}}
"
    );
    let path = host.path("compose.yaml");
    fs::write(&path, text).unwrap();
    format!("deploy --yes --quiet --file {path}")
}

pub(super) const QUICK: &str = "deploy: {update_config: {monitor: 300ms}}";

#[test]
fn an_automatic_snapshot_preserves_files_that_a_deployment_deletes() {
    let host = Host::local();
    load_busybox(&host);
    shoal(&host, &project(&host, QUICK, ""));
    shoal(&host, "exec shop_db touch /data/rows");
    contains_all(&shoal(&host, "status"), &["No problems"]);

    contains_all(
        &shoal(&host, &project(&host, QUICK, "x-protect: true")),
        &[
            "Protect volume shop_data",
            "copied to btrfs with one restart",
            "only 1 of 2 copies",
            "no backups: the cluster needs a target",
            "commit rate about halves",
        ],
    );

    let keys = format!("{QUICK}\n    pre_start: [{{command: rm /data/rows}}]");
    let output = shoal(&host, &project(&host, &keys, "x-protect: true"));
    assert_eq!(shoal(&host, "exec shop_db ls /data"), "");
    let (_, rest) = output.split_once("Created snapshot ").expect(&output);
    let snapshot = rest.split(' ').next().unwrap();

    shoal(
        &host,
        &format!("volume restore shop_data --from {snapshot}"),
    );
    let files = || try_shoal(&host, "exec shop_db ls /data").stdout;
    wait_for("the restored file", files, |files| files == "rows\n");

    let plan = shoal(&host, &(project(&host, QUICK, "") + " --plan"));
    contains_all(&plan, &["shop_data keeps its earlier protection"]);
}

#[test]
fn a_deployment_fails_if_a_volume_has_invalid_protection_settings() {
    let host = Host::new().unwrap();
    let host = host
        .with_daemon_variable("PATH", "/usr/bin:/bin")
        .into_local();
    for (keys, volume, message) in [
        ("", "x-protect: 2", "must be true, false or a mapping"),
        (
            "",
            "x-protect: {replicas: 2}",
            "unknown option \"replicas\"",
        ),
        (
            "",
            "x-protect: true, driver_opts: {size: 1g}",
            "driver options",
        ),
        (
            "deploy: {mode: global}",
            "x-protect: true",
            "a global service",
        ),
        (
            "deploy: {labels: [shoal.volumes=any]}",
            "x-protect: true",
            "shoal.volumes=any",
        ),
        ("", "x-protect: true", "lacks the package btrfs-progs"),
    ] {
        refused(&try_shoal(&host, &project(&host, keys, volume)), message);
    }

    for (source, message) in [
        ("", "it is anonymous"),
        ("source=d-{{.Task.ID}},", "its name depends"),
    ] {
        let mount = format!("{source}target=/data,volume-label=shoal.protect=true");
        let create = format!("service create --detach --mount {mount} shoal/hello");
        refused(&try_shoal(&host, &create), message);
    }
    let created = try_shoal(&host, "volume create --label shoal.protect=true data");
    contains_all(&created.stderr, &["has no effect"]);
    assert_eq!(shoal(&host, "service ls --quiet"), "");
}

#[test]
fn a_deploy_token_cannot_weaken_backups() {
    let host = manager();
    let holder = Holder::new(&host, "ci", &["volume=data"]);
    let deploy = |volume: &str| {
        project(&host, "deploy: {replicas: 0}", volume);
        format!(
            "stack deploy --resolve-image never -c {}",
            host.path("compose.yaml")
        )
    };

    for (volume, message) in [
        ("x-protect: {keep: 1 hourly}", "option \"keep\""),
        ("x-protect: {backup: off}", "option \"backup\""),
        ("x-protect: {backup: '@yearly'}", "option \"backup\""),
        ("x-protect: true, external: true", "of the external volume"),
    ] {
        refused(&holder.shoal(&deploy(volume)), message);
    }
    holder
        .shoal(&deploy("x-protect: {backup: 0 3 * * *}"))
        .success("protect");

    let shorter = deploy("x-protect: {keep: 1 hourly}");
    shoal(&host, &shorter);
    holder.shoal(&shorter).success("repeat the change");
}

#[test]
fn the_daemon_exports_all_documented_metrics_for_volumes_and_backups() {
    let cluster = Cluster::with_hosts(
        2,
        |_, host| Ok(host.with_args(&["--metrics-addr", ":9323"])),
    );
    cluster.form(1);
    let host = cluster.host(0);
    cluster.hosts().iter().for_each(load_busybox);
    let (target, file) = (host.path("target"), host.path("keys/recovery"));
    fs::create_dir(&target).unwrap();
    fs::create_dir(host.path("keys")).unwrap();
    shoal(
        host,
        &format!("backup init {target} --recovery-file {file}"),
    );

    contains_all(
        &shoal(host, &project(host, QUICK, "x-protect: {every: 1s}")),
        &[
            "copies on 2 nodes, updated every 1s",
            "hourly backups, keeping 24 hourly",
        ],
    );
    shoal(host, "backup run shop_data");

    let manual = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/server-reference.md"
    );
    let manual = fs::read_to_string(manual).unwrap();
    let names = manual.split('`');
    for name in names.filter(|n| n.starts_with("shoal_volume_") || n.starts_with("shoal_backup_")) {
        let series = format!("{name}{{volume=\"shop_data\"");
        let scrape = || host.get("http://127.0.0.1:9323/metrics").unwrap();
        wait_for(name, scrape, |metrics| metrics.contains(&series));
    }
    contains_all(
        &shoal(host, "volume ls --cluster"),
        &["SIZE", "LAG", "LAST BACKUP", "(replica)", " ago"],
    );
    let status = try_shoal(host, "status");
    assert!(
        status.status.success() && status.stderr.is_empty(),
        "{status:?}"
    );
}
