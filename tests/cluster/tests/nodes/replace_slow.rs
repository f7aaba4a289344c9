//! `shoal node replace`, for dead and live servers.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
    thread,
    time::Duration,
};

use cluster_tests::{
    S3, Servers, busybox_tar,
    line::{contains_all, refused},
    wait_for, wait_up_to,
};

/// Its ledger has a line for each start and each second.
const PROJECT: &str = "
services:
  db:
    image: busybox:1
    command: sh -c 'echo start >>/data/ledger; while :; do date +%s >>/data/ledger; sleep 1; done'
    volumes: ['data:/data']
    stop_signal: SIGKILL
    restart: always
    deploy: {update_config: {monitor: 1ms}, placement: {constraints: [CONSTRAINTS]}}
volumes: {data: {PROTECTION}}";
const REPLACE: &str = "shoal node replace --no-check --no-packages";

#[track_caller]
fn sh(servers: &Servers, script: &str) -> String {
    servers.try_sh(script).success(script)
}

/// Creates a cluster of `count` servers, in which only the first takes tasks.
fn cluster(servers: &Servers, count: usize) {
    let logins = (1..=count)
        .map(|number| format!("root@node{number}"))
        .collect::<Vec<_>>()
        .join(" ");
    let busybox = busybox_tar(servers.home()).unwrap();
    sh(
        servers,
        &format!(
            "shoal node add --no-check --no-packages {logins}; shoal import {} busybox:1",
            busybox.display()
        ),
    );
    set_others(servers, count, "pause");
}

fn set_others(servers: &Servers, count: usize, availability: &str) {
    for number in 2..=count {
        sh(
            servers,
            &format!("shoal node update --availability {availability} node{number}"),
        );
    }
}

fn deploy(servers: &Servers, name: &str, constraints: &str, protection: &str) {
    let file = PROJECT
        .replace("CONSTRAINTS", constraints)
        .replace("PROTECTION", protection);
    fs::write(servers.home().join(format!("{name}.yaml")), file).unwrap();
    sh(
        servers,
        &format!("shoal deploy -yq -p {name} -f {name}.yaml"),
    );
}

fn back_up(servers: &Servers, s3: &S3) {
    let credentials = S3::CREDENTIALS
        .map(|(key, value)| format!("{key}={value}"))
        .join(" ");
    sh(
        servers,
        &format!(
            "{credentials} shoal backup init {} --recovery-file recovery; shoal backup run",
            s3.target()
        ),
    );
}

/// Ends all processes of a server, except for its sshd.
fn cut_power(servers: &Servers, index: usize) {
    let server = servers.server(index);
    server.sh("test -d /run/sshd-test; kill -9 -1");
    let inspect = ["node", "inspect", "-f", "{{.Status.State}}", server.name()];
    let status = || servers.try_shoal(&inspect).stdout;
    wait_up_to(
        Duration::from_mins(2),
        "the node to be down",
        status,
        |text| text == "down\n",
    );
}

/// Kills a replacement when it has printed `step`, and returns its plan.
fn interrupt(servers: &Servers, arguments: &str, step: &str) -> String {
    let script = format!("exec {REPLACE} --yes {arguments} >plan");
    let mut child = servers
        .command("sh")
        .args(["-c", &script])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stderr.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let has_started = lines
        .inspect(|line| eprintln!("{line}"))
        .any(|line| line.starts_with(step));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(has_started, "{step}");
    fs::read_to_string(servers.home().join("plan")).unwrap()
}

fn managers(servers: &Servers) -> String {
    sh(
        servers,
        "shoal node ls --filter role=manager --format '{{.Hostname}}:{{.Status}}' | xargs",
    )
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_dead_manager_with_twenty_projects_is_replaced_and_starts_nothing_when_it_returns() {
    let (servers, names) = (
        &Servers::new(4),
        (1..=20)
            .map(|number| format!("p{number}"))
            .collect::<Vec<_>>(),
    );
    let s3 = S3::start(servers.laptop(), Servers::laptop_address());
    cluster(servers, 3);
    sh(servers, "shoal node update --label-add disk=ssd node1");
    for (index, name) in names.iter().enumerate() {
        match index % 4 {
            0 => deploy(servers, name, "", "x-protect: true"),
            1 => deploy(
                servers,
                name,
                "node.hostname==node1, node.labels.disk==ssd",
                "",
            ),
            _ => deploy(servers, name, "", ""),
        }
    }
    set_others(servers, 3, "active");
    back_up(servers, &s3);
    let lags = || {
        sh(
            servers,
            "shoal volume ls --cluster --format '{{.Lag}}' | grep -c '^[0-9]' || true",
        )
    };
    wait_up_to(Duration::from_mins(3), "the replicas", lags, |count| {
        count == "5\n"
    });
    cut_power(servers, 0);

    let old = servers.server(0);
    let on_disk = |name: &str| {
        old.sh(&format!(
            "cat /var/lib/shoal/volumes/{name}_data/_data/ledger"
        ))
    };
    let written = names.iter().map(|name| on_disk(name)).collect::<Vec<_>>();
    let plan = interrupt(servers, "node1 root@node4", "demote");
    eprintln!("{plan}");
    contains_all(
        &plan,
        &[
            "add node4 as a manager",
            "fail over volume p1_data",
            "restore volume p2_data",
        ],
    );
    let began = std::time::Instant::now();
    let output = sh(servers, &format!("{REPLACE} --yes node1 root@node4"));
    eprintln!("{output}after {:?}", began.elapsed());
    contains_all(&output, &["node4 has replaced node1"]);

    assert_eq!(managers(servers), "node2:Ready node3:Ready node4:Ready\n");
    for (name, written) in names.iter().zip(&written) {
        let step = plan
            .lines()
            .find(|line| line.contains(&format!("volume {name}_data ")))
            .unwrap();
        let time = &step.split_once("after ").unwrap().1[..19];
        let named: u64 = sh(servers, &format!("date -u -d '{time}' +%s"))
            .trim()
            .parse()
            .unwrap();
        let ledger = sh(servers, &format!("shoal exec {name}_db cat /data/ledger"));
        let due = written
            .lines()
            .filter(|line| line.parse().is_ok_and(|time: u64| time + 1 < named));
        let lost = due
            .filter(|line| !ledger.contains(line))
            .collect::<Vec<_>>();
        assert!(
            lost.is_empty() && ledger.matches("start").count() >= 2,
            "{step}: {lost:?}"
        );
    }
    let status = || {
        servers
            .try_sh("shoal status --format '{{.Kind}}: {{.Message}}' | grep -v ^disk_full")
            .stdout
    };
    wait_up_to(
        Duration::from_mins(2),
        "no problems",
        status,
        String::is_empty,
    );
    contains_all(
        &sh(servers, &format!("{REPLACE} --yes node1 root@node4")),
        &["has replaced"],
    );

    // A node that no manager answers starts its tasks after a minute.
    old.simulate_systemd();
    old.sh("systemctl reboot");
    wait_for(
        "the old daemon",
        || old.try_sh("shoal ps"),
        |output| output.status.success(),
    );
    for _ in 0..35 {
        assert_eq!(old.sh("shoal ps -q"), "");
        thread::sleep(Duration::from_secs(2));
    }
    assert_eq!(on_disk("p3"), written[2]);
    assert_eq!(managers(servers), "node2:Ready node3:Ready node4:Ready\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_dead_worker_of_two_servers_is_replaced_from_its_backup() {
    let servers = &Servers::new(3);
    let s3 = S3::start(servers.laptop(), Servers::laptop_address());
    cluster(servers, 2);
    set_others(servers, 2, "active");
    deploy(servers, "shop", "node.hostname==node2", "");
    sh(servers, "shoal exec shop_db touch /data/row");
    back_up(servers, &s3);
    cut_power(servers, 1);

    let output = sh(servers, &format!("{REPLACE} --yes node2 root@node3"));
    contains_all(&output, &["restore volume shop_data from backup"]);
    sh(servers, "shoal exec shop_db ls /data/row");
    assert_eq!(managers(servers), "node1:Ready\n");
    let nodes = sh(servers, "shoal node ls --format '{{.Hostname}}' | xargs");
    assert_eq!(nodes, "node1 node3\n");
}

/// Each kind of migration creates a file that is named after the release.
const MIGRATING: &str = "
name: shop
x-common: &common
  image: busybox:1
  environment: [RELEASE]
  volumes: ['data:/data']
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 1ms}, placement: {constraints: [node.hostname==node2]}}
services:
  migrate: {<<: *common, command: sh -c 'touch /data/awaited-$$RELEASE'}
  db:
    <<: *common
    command: sleep 1000
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
    pre_start: [{command: sh -c 'touch /data/step-$$RELEASE'}]
volumes: {data: {}}";

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn data_from_before_the_last_migrations_gets_them_again() {
    let servers = &Servers::new(3);
    let s3 = S3::start(servers.laptop(), Servers::laptop_address());
    cluster(servers, 2);
    set_others(servers, 2, "active");
    fs::write(servers.home().join("shop.yaml"), MIGRATING).unwrap();
    sh(servers, "RELEASE=1 shoal deploy -yqf shop.yaml");
    back_up(servers, &s3);
    sh(
        servers,
        "RELEASE=2 shoal deploy -yqf shop.yaml; shoal backup run _cluster",
    );
    let files = || sh(servers, "shoal exec shop_db ls /data | xargs");
    let (old, new) = ("awaited-1 step-1\n", "awaited-1 awaited-2 step-1 step-2\n");
    let await_problem = |is_listed: bool| {
        let status = || servers.try_sh("shoal status --format json").stdout;
        wait_for("the problem to change", status, |all| {
            all.contains("migrations_lost") == is_listed
        });
    };

    // A person may restore a volume to undo a migration, so only the next deployment repeats it.
    let output = sh(servers, "shoal volume restore --from latest shop_data 2>&1");
    contains_all(&output, &["older than the last migrations of shop"]);
    assert_eq!(files(), old);
    await_problem(true);
    sh(servers, "RELEASE=2 shoal deploy -yqf shop.yaml");
    assert_eq!(files(), new);
    await_problem(false);

    sh(
        servers,
        "shoal backup run; RELEASE=3 shoal deploy -yqf shop.yaml",
    );
    cut_power(servers, 1);
    sh(servers, &format!("{REPLACE} --yes node2 root@node3"));
    contains_all(&files(), &["awaited-3", "step-3"]);
    await_problem(false);

    sh(
        servers,
        "sed -i s/node2/node3/ shop.yaml; shoal backup run; RELEASE=4 shoal deploy -yqf shop.yaml; shoal backup run _cluster",
    );
    for index in 0..3 {
        servers.server(index).wipe();
    }
    sh(
        servers,
        "shoal recover --yes --no-packages recovery root@node1 root@node3",
    );
    contains_all(&files(), &["awaited-4", "step-4"]);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_dead_node_stays_in_the_cluster_while_it_has_the_only_copy_of_a_volume() {
    let servers = &Servers::new(4);
    cluster(servers, 3);
    deploy(servers, "shop", "", "");
    set_others(servers, 3, "active");
    cut_power(servers, 0);

    let first = servers.try_sh(&format!("{REPLACE} --yes node1 root@node4"));
    refused(&first, "volume shop_data has no replica or backup");
    assert_eq!(managers(servers), "node2:Ready node3:Ready node4:Ready\n");
    sh(servers, "shoal node inspect node1");

    let forced = sh(
        servers,
        &format!("{REPLACE} --yes --force --timeout 10s node1 root@node4"),
    );
    contains_all(&forced, &["may still have data"]);
    // Only the user decides to start without the data.
    contains_all(
        &servers.try_sh("shoal status").stdout,
        &["shop_db waits for its data"],
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_only_server_is_replaced_once_its_host_name_leads_to_the_new_one() {
    let servers = &Servers::new(2);
    cluster(servers, 1);
    deploy(servers, "shop", "node.hostname==node1", "");
    sh(
        servers,
        "shoal service create --name web --label shoal.route=http://shop.test:80 --quiet shoal/hello",
    );
    let [old, new] = [0, 1].map(|index| servers.server(index).address());
    // Each command of the laptop has its own mount namespace.
    let replace = |address, rest: &str| {
        servers.try_sh(&format!(
            "echo {address} shop.test >hosts; mount --bind hosts /etc/hosts; {REPLACE} {rest}"
        ))
    };

    refused(
        &replace(old, "--yes node1 root@node1"),
        "cannot replace itself",
    );
    let plan = replace(old, "--plan node1 root@node2").success("plan");
    contains_all(
        &plan,
        &["add node2 as a manager", "move volume shop_data to node2"],
    );
    assert_eq!(managers(servers), "node1:Ready\n");

    let stopped = replace(old, "--yes node1 root@node2");
    refused(&stopped, "Change the DNS records");
    contains_all(
        &stopped.stdout,
        &[&format!("shop.test, replace {old} with {new}")],
    );
    for address in [old, new] {
        servers
            .laptop()
            .wait_routed(address, &["http://shop.test/"]);
    }

    let before = sh(servers, "shoal exec shop_db cat /data/ledger");
    replace(new, "--yes node1 root@node2").success("replace");
    assert_eq!(managers(servers), "node2:Ready\n");
    assert!(sh(servers, "shoal exec shop_db cat /data/ledger").starts_with(&before));
}
