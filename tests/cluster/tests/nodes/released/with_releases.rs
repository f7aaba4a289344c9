//! Tests that need the binaries of the releases, in the directory that `SHOAL_RELEASES` names.

mod backups;
mod checks;
mod daily_slow;
mod defaults;
mod deployments;
mod elections;
mod following;
mod project_data;
mod projects;
mod projects_slow;
mod route_options;
mod router_settings;
mod storage_slow;

use std::{
    collections::BTreeSet,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{
    Cluster, GuardedRegistry, Host, Ledger, Load, NodeLine, REGISTRY, Registry, Role, binary,
    busybox_tar,
    line::{contains_all, docker, load_busybox, refused, shoal, try_shoal},
    start_time, wait_for,
};

use crate::networks::address_families::addresses6;

/// Returns the directories of the releases, oldest first.
fn releases() -> Vec<PathBuf> {
    let directory = std::env::var_os("SHOAL_RELEASES").expect("SHOAL_RELEASES is set");
    let entries = fs::read_dir(directory).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty(), "SHOAL_RELEASES has no releases");
    releases.sort();
    releases
}

/// Unpacks the binary of the release `version` into `directory`, and returns its path.
pub(crate) fn release(version: &str, directory: &Path) -> PathBuf {
    let prefix = format!("{version}-");
    let is_wanted = |path: &PathBuf| {
        path.file_name()
            .unwrap()
            .to_string_lossy()
            .starts_with(&prefix)
    };
    let release = releases().into_iter().find(is_wanted);
    let release = release.unwrap_or_else(|| panic!("SHOAL_RELEASES has no release {version}"));

    let released = directory.join("shoal");
    let mut zstd = Command::new("zstd");
    zstd.args(["-dq"]).arg(release.join("shoal.zst"));
    assert!(zstd.arg("-o").arg(&released).status().unwrap().success());
    released
}

/// A standalone container. The old release starts it, and it must keep running during the upgrade.
struct Standalone {
    pid: String,
}

impl Standalone {
    const PID: &str = "inspect --format {{.State.Pid}} kept";

    fn start(host: &Host) -> Self {
        load_busybox(host);
        let run = "run --detach --name kept --init --memory 64m --publish 8090:80 --volume kept:/www busybox:1 sh -c";
        let script = "echo started; echo page >/www/index.html; exec httpd -f -h /www";
        host.shoal(&[&run.split(' ').collect::<Vec<_>>()[..], &[script]].concat());
        Self::serves(host);
        let pid = shoal(host, Self::PID);
        Self { pid }
    }

    #[track_caller]
    fn serves(host: &Host) {
        let page = || host.get("http://127.0.0.1:8090/");
        wait_for("the page", page, |page| page.as_deref() == Ok("page\n")).unwrap();
    }

    fn is_managed_by_the_new_build(&self, host: &Host) {
        assert_eq!(shoal(host, Self::PID), self.pid);
        Self::serves(host);
        assert_eq!(shoal(host, "logs kept"), "started\n");
        assert_eq!(shoal(host, "exec kept cat /www/index.html"), "page\n");
        let address = "inspect --format {{.NetworkSettings.Networks.bridge.IPAddress}} kept";
        let fetch = format!(
            "run --rm busybox:1 busybox wget -qO- {}",
            shoal(host, address).trim()
        );
        assert_eq!(shoal(host, &fetch), "page\n");
        shoal(host, "update --memory 80m --memory-swap 80m kept");
        shoal(host, "pause kept");
        shoal(host, "unpause kept");
        let usage = shoal(host, "stats --no-stream --format {{.MemUsage}} kept");
        assert!(usage.ends_with("/ 80MiB\n"), "{usage}");
        shoal(host, "restart kept");
        assert_ne!(shoal(host, Self::PID), self.pid);
        Self::serves(host);
        shoal(host, "rm --force kept");
    }
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn the_cli_keeps_every_command_and_flag_from_earlier_releases() {
    let current = grammar(&binary(), "");
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        let programs = tempfile::tempdir().unwrap();
        let released = grammar(&release(version, programs.path()), "");
        assert!(released.contains(" service create --replicas"), "{version}");

        let missing: Vec<_> = released.difference(&current).collect();
        assert!(missing.is_empty(), "{version} had {missing:?}");
    }
}

/// Returns the subcommands and flags of `command`, recursively, as `--help` lists them.
fn grammar(program: &Path, command: &str) -> BTreeSet<String> {
    let words = command.split_whitespace().chain(["--help"]);
    let help = Command::new(program).args(words).output().unwrap();

    let (mut found, mut lists_commands) = (BTreeSet::new(), false);
    let help = String::from_utf8(help.stdout).unwrap();
    let aliases = help.split("[alias:").skip(1);
    let aliases = aliases.filter_map(|rest| rest.trim_start().split(']').next());
    found.extend(aliases.map(|flag| format!("{command} {flag}")));

    for line in help.lines() {
        let indent = line.len() - line.trim_start().len();
        let mut words = line
            .split([' ', ',', '*', '[', '=', '.'])
            .filter(|word| !word.is_empty());
        if indent == 0 && !line.is_empty() {
            lists_commands = line.ends_with("Commands:");
        } else if lists_commands && indent == 2 {
            let subcommand = format!("{command} {}", words.next().unwrap());
            found.extend(grammar(program, &subcommand));
            found.insert(subcommand);
        } else if indent <= 6 {
            let flags = words.take_while(|word| word.starts_with('-'));
            found.extend(flags.map(|flag| format!("{command} {flag}")));
        }
    }
    found
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn upgrading_a_cluster_from_release_0_2_0_does_not_disrupt_services() {
    upgrade_under_load("0.2.0");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn upgrading_a_cluster_from_release_0_3_0_does_not_interrupt_services() {
    upgrade_under_load("0.3.0");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn upgrading_a_cluster_from_release_0_4_0_does_not_interrupt_services() {
    upgrade_under_load("0.4.0");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn upgrading_a_cluster_from_release_0_5_0_does_not_interrupt_services() {
    upgrade_under_load("0.5.0");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn upgrading_a_cluster_from_release_0_6_0_does_not_interrupt_services() {
    upgrade_under_load("0.6.0");
}

fn upgrade_under_load(version: &str) {
    let programs = tempfile::tempdir().unwrap();
    let released = release(version, programs.path());

    let mut cluster = Cluster::with_hosts(3, |_, mut host| {
        host.set_binary(&released);
        Ok(host)
    });
    // Each database takes several seconds to start, so only the newest release gets them.
    let has_databases = version == "0.6.0";
    if has_databases {
        Ledger::import_image(cluster.hosts());
    }
    cluster.form(3);
    // A daemon that starts slowly on a busy machine must not be marked down, or its tasks would be
    // replaced.
    let heartbeat = ["swarm", "update", "--dispatcher-heartbeat", "20s"];
    cluster.host(0).shoal(&heartbeat);
    let service = ["service", "create", "--detach", "--name", "hello"];
    let flags = ["--replicas", "6", "--publish", "8080:80", "shoal/hello"];
    cluster.host(0).shoal(&[&service[..], &flags].concat());
    let ledger = has_databases.then(|| {
        Ledger::create_service(cluster.host(0), &[]);
        let ledger = Ledger::start(cluster.client(), &[cluster.addr(1)]);
        ledger.wait_for_progress("the start");
        ledger
    });
    let identities = |cluster: &Cluster, via| -> Vec<_> {
        let databases = ledger
            .iter()
            .flat_map(|_| cluster.wait_running(via, "db", 1));
        let tasks = cluster
            .wait_running(via, "hello", 6)
            .into_iter()
            .chain(databases);
        tasks
            .map(|task| (task.id, task.pid, start_time(task.pid)))
            .collect()
    };
    let before = identities(&cluster, 0);
    let loads = [0, 2].map(|i| {
        let published = SocketAddr::from((cluster.addr(i), 8080));
        let url = format!("http://{published}/");
        wait_for(&url, || cluster.client().get(&url), Result::is_ok).unwrap();
        Load::start(cluster.client(), published)
    });
    let answered = || loads.iter().map(Load::answered).min();
    wait_for("some answers", answered, |count| *count > Some(50));

    cluster.is_upgraded();
    let leader = cluster.leader(0);
    let followers = (0..3).filter(|i| *i != leader);
    for i in followers.chain([leader]) {
        let host = cluster.host_mut(i);
        host.stop_daemon();
        host.set_binary(&binary());
        host.start();
        let via = usize::from(i == 0);
        cluster.wait_ready(via, 3);
        let answer = |node: &NodeLine| ["Leader", "Reachable"].contains(&node.manager.as_str());
        let managers = || cluster.nodes(via).into_iter().filter(answer).count();
        wait_for("three managers", managers, |count| *count == 3);
        // Writes work while the managers run different releases.
        let name = format!("made-{i}");
        cluster
            .host(i)
            .shoal(&["network", "create", "--driver", "overlay", &name]);
    }
    let sofar = answered();
    wait_for("responses after the upgrade", answered, |count| {
        *count > sofar.map(|n| n + 50)
    });
    for load in loads {
        let answers = load.finish();
        assert!(answers.failures.is_empty(), "{answers:?}");
    }
    if let Some(ledger) = &ledger {
        assert_eq!(ledger.check(cluster.host(0), "the upgrade").rows, 0);
    }
    let networks = shoal(cluster.host(1), "network ls --quiet --filter name=made-");
    assert_eq!(networks.lines().count(), 3);
    assert_eq!(identities(&cluster, 1), before);
    cluster
        .host(2)
        .shoal(&["service", "scale", "--detach", "hello=8"]);
    cluster.wait_running(1, "hello", 8);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_container_keeps_running_through_an_upgrade() {
    for version in ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
        let programs = tempfile::tempdir().unwrap();
        let mut host = Host::new().unwrap();
        host.set_binary(&release(version, programs.path()));
        host.start();
        let container = Standalone::start(&host);
        host.stop_daemon();
        host.set_binary(&binary());
        host.start();
        container.is_managed_by_the_new_build(&host);
    }
}

/// Deploys a local image and a registry's image beside the old node `old`, and a cluster image after its upgrade.
fn images_beside_an_older_release(old: usize, managers: usize) {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.2.0", programs.path());
    let mut cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == old {
            host.set_binary(&released);
        }
        Ok(host.with_args(&["--insecure-registry", "0.0.0.0/0"]))
    });
    cluster.form(managers);
    let new = 1 - old;
    let host = cluster.host(new);
    let flags = "--mode global --stop-signal KILL --update-monitor 100ms";
    let inspect = "service inspect local --format {{.Spec.TaskTemplate.ContainerSpec.Image}}";

    // The image is not pinned, so each node runs its own.
    let local = format!("{REGISTRY}/local:1");
    cluster.import(&local, busybox_tar);
    shoal(
        host,
        &format!("service create --name local {flags} {local} sleep 1000"),
    );
    assert_eq!(shoal(host, inspect).trim(), local);
    cluster.wait_running(new, "local", 2);

    // Each node pulls by itself.
    Registry::start(host, false).push("team/app", "1");
    let registry = GuardedRegistry::start(host, cluster.addr(new));
    host.docker(&["login", "-u", "diver", "-p", "open sesame", &registry.name]);
    let create = format!("service create --detach --name pulled {flags} --with-registry-auth");
    let image = format!("{}/team/app:1", registry.name);
    docker(host, &format!("{create} {image} sleep 1000"));
    cluster.wait_running(new, "pulled", 2);

    let tar = busybox_tar(host.dir()).unwrap();
    let tar = tar.to_str().unwrap();
    let id = host.shoal(&["import", "--change", "ENV VERSION=2", tar, &local]);
    cluster.is_upgraded();
    let upgraded = cluster.host_mut(old);
    upgraded.stop_daemon();
    upgraded.set_binary(&binary());
    upgraded.start();
    let host = cluster.host(new);
    let update = || {
        try_shoal(host, &format!("service update -d --image {local} local"));
        try_shoal(host, inspect).stdout
    };
    wait_for("the image to be pinned", update, |image| {
        *image == format!("{local}@{id}")
    });
    let copy = || {
        cluster
            .host(old)
            .try_shoal(&["image", "inspect", id.trim()])
    };
    wait_for("the upgraded node's copy", copy, |copy| {
        copy.status.success()
    });
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn image_replication_is_disabled_while_a_worker_runs_an_older_version() {
    images_beside_an_older_release(1, 1);
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn new_volume_features_are_refused_until_every_node_is_upgraded() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.2.0", programs.path());
    // The old node leads, so it would accept the labels and ignore them.
    let mut cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 0 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.form(2);
    let host = cluster.host(1);
    shoal(
        host,
        "service create --detach --name app --mount source=data,target=/data shoal/hello",
    );
    cluster.wait_running(1, "app", 1);
    shoal(host, "config create settings /proc/uptime");
    for line in [
        "config update settings /proc/version",
        "service create --detach --volume-policy follow shoal/hello",
        "service update --detach --writers one app",
        "swarm update --volume-policy follow",
        "volume ls --cluster",
        "volume move data node2",
        "volume home data node2",
        "volume release data",
        "volume export --node node1 data",
        "volume import --node node1 --input /dev/null copy",
        "service create --detach --mode replicated-job --schedule @daily shoal/hello",
        "service update --detach --limit-cpu 1 --autoscale max=2,cpu=50 app",
        "stats --history hour app",
    ] {
        let error = try_shoal(host, line).refusal(line);
        contains_all(&error, &["node node1", "upgrade that node first"]);
    }

    cluster.is_upgraded();
    let old = cluster.host_mut(0);
    old.stop_daemon();
    old.set_binary(&binary());
    old.start();
    let update = || try_shoal(cluster.host(1), "swarm update --volume-policy follow");
    wait_for("the policy to be accepted", update, |output| {
        output.status.success()
    });
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn the_cluster_refuses_new_http_routes_until_every_node_is_upgraded() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.2.0", programs.path());
    // The old node leads, so it would accept the labels and ignore them.
    let mut cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 0 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.form(2);
    for (name, route) in [("odd", "north"), ("valid", "http://valid.test:80")] {
        let create =
            format!("service create -d --name {name} --label shoal.route={route} shoal/hello");
        cluster
            .host(0)
            .docker(&create.split(' ').collect::<Vec<_>>());
    }
    cluster.wait_running(1, "valid", 1);
    let host = cluster.host(1);
    for line in [
        "service create -d --route a.test:80 shoal/hello",
        "service create -d --label shoal.route=a.test:80 shoal/hello",
        "service update -d --label-add shoal.route=a.test:80 odd",
        "router update --traefik-labels",
    ] {
        let error = try_shoal(host, line).refusal(line);
        contains_all(&error, &["node node1", "upgrade that node first"]);
    }
    shoal(host, "service scale -d odd=2 valid=2");
    assert_eq!(shoal(host, "route ls -q"), "");

    cluster.is_upgraded();
    let old = cluster.host_mut(0);
    old.stop_daemon();
    old.set_binary(&binary());
    old.start();
    let host = cluster.host(1);
    let router = || try_shoal(host, "router inspect");
    wait_for("support for routes", router, |output| {
        output.status.success()
    });
    let scaled = try_shoal(host, "service scale -d odd=1 valid=1");
    contains_all(
        &scaled.stderr,
        &["labels have no effect", "labels now publish the service"],
    );
    scaled.success("scale");
    assert_eq!(shoal(host, "route ls -q"), "http://valid.test\n");
}

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn ipv6_clients_reach_a_task_through_an_older_node() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.2.0", programs.path());
    let mut cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 1 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.init(0, &[]);
    let create = "service create --detach --name web --publish 8080:80 shoal/hello";
    shoal(cluster.host(0), create);
    let web = cluster.wait_running(0, "web", 1);
    assert!(addresses6(&web[0]).is_empty());
    let is_served = |cluster: &Cluster| {
        for i in 0..2 {
            let url = format!("http://[{}]:8080/", cluster.addr6(i));
            wait_for(&url, || cluster.client().get(&url), Result::is_ok).unwrap();
        }
    };
    cluster.join(1, Role::Worker, 0);
    is_served(&cluster);
    let dual = try_shoal(
        cluster.host(0),
        "network create --driver overlay --ipv6 dual",
    );
    refused(&dual, "node2");

    // An upgrade and a downgrade leave the task running.
    for program in [binary(), released.clone(), binary()] {
        cluster.host_mut(1).stop_daemon();
        cluster.host_mut(1).set_binary(&program);
        cluster.host_mut(1).start();
        cluster.wait_ready(0, 2);
        is_served(&cluster);
    }
    assert_eq!(cluster.wait_running(0, "web", 1)[0].pid, web[0].pid);
    cluster.is_upgraded();
}

mod old_leader_slow {
    use super::*;

    #[test]
    #[ignore = "needs SHOAL_RELEASES"]
    fn only_an_upgraded_leader_pins_images_by_id() {
        images_beside_an_older_release(0, 2);
    }
}
