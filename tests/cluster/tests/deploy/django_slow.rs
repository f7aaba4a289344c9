//! A Django project keeps every acknowledged row and file through deployments and maintenance.
//!
//! The project is in `testdata/django`. Each order passes through nginx, Gunicorn, PostgreSQL,
//! Redis, the worker and the shared volume `uploads`.
#![expect(clippy::print_stdout, reason = "shows the progress of a long test")]

use std::{collections::BTreeSet, fmt::Debug, fs, process::Command, thread, time::Duration};

use cluster_tests::{
    Cluster, binary, debian_tar,
    line::{shoal, try_shoal},
    wait_up_to,
};

use crate::volumes::databases::import_postgres;

const MANAGER: usize = 0;

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn django_keeps_its_data_through_cluster_maintenance() {
    let mut shop = Shop::new();
    for version in 1..=8 {
        shop.deploy(version);
    }

    for node in 0..3 {
        shop.drain(node);
    }
    for node in 0..3 {
        shop.reboot(node);
    }

    // The manager's backup lacks the ninth deployment.
    shop.with_stopped_manager("tar -cpf ../swarm.tar swarm");
    shop.deploy(9);
    shop.restore_manager();

    shop.restore_volume("shop_db", &[("db", 1)]);
    shop.restore_volume("shop_uploads", &[("web", 3), ("worker", 1), ("nginx", 1)]);
    shop.deploy(10);
}

struct Shop {
    cluster: Cluster,
    token: String,
    orders: Orders,
}

#[derive(Default)]
struct Orders {
    sent: usize,
    acknowledged: BTreeSet<usize>,
}

impl Orders {
    /// Sends a new order to the next node, and returns the number of acknowledged orders.
    fn send(&mut self, cluster: &Cluster) -> usize {
        self.sent += 1;
        let number = self.sent;

        let mut curl = cluster.client().command("curl");
        curl.args(["--fail", "--max-time", "5", "--form"])
            .arg(format!("upload=[{number}];filename={number}"))
            .arg(format!("{}orders/{number}", cluster.url(number % 3, 8080)));
        if curl.output().unwrap().status.success() {
            self.acknowledged.insert(number);
        }
        self.acknowledged.len()
    }
}

impl Shop {
    fn new() -> Self {
        let cluster = Cluster::with_hosts(3, |_, host| {
            Ok(host.with_short_log().with_args(&["--api-addr", ":2376"]))
        });
        import_postgres(&cluster);
        cluster.import("django", |_| debian_tar("django"));
        cluster.form(1);

        let manager = cluster.host(MANAGER);
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/django");
        run(Command::new("cp").args(["-r", source, &manager.path("project")]));
        let token = shoal(
            manager,
            "token create ci --role deploy --stack shop --allow port=8080 \
             --allow image=django --allow image=postgres",
        );

        Self {
            cluster,
            token: token.trim().to_owned(),
            orders: Orders::default(),
        }
    }

    /// Deploys with the token, from outside the cluster.
    fn deploy(&mut self, version: u32) {
        let project = self.cluster.host(MANAGER).dir().join("project");
        fs::write(project.join("version"), version.to_string()).unwrap();

        let mut deploy = self.cluster.client().command(binary());
        deploy
            .args(["deploy", "--yes"])
            .env(
                "SHOAL_HOST",
                format!("tcp://{}:2376", self.cluster.addr(MANAGER)),
            )
            .env("SHOAL_TOKEN", &self.token)
            .current_dir(project);
        self.under_load(|_| run(&mut deploy));

        self.check(&format!("deployment {version}"));
        assert_eq!(self.get("version"), Ok(version.to_string()));
    }

    fn drain(&mut self, node: usize) {
        let name = Cluster::hostname(node);
        self.under_load(|cluster| {
            shoal(
                cluster.host(MANAGER),
                &format!("node update --availability drain {name}"),
            );
            let containers = || shoal(cluster.host(node), "ps --format {{.Names}}");
            wait("the drain to end", containers, String::is_empty);
        });

        self.check(&format!("the drain of {name}"));
        shoal(
            self.cluster.host(MANAGER),
            &format!("node update --availability active {name}"),
        );
    }

    fn reboot(&mut self, node: usize) {
        let host = self.cluster.host_mut(node);
        host.stop_daemon();
        host.cut_power();
        host.boot();

        self.cluster.wait_ready(MANAGER, 3);
        self.check(&format!("the reboot of {}", Cluster::hostname(node)));
    }

    /// Runs a script in the manager's data root.
    fn with_stopped_manager(&mut self, script: &str) {
        let manager = self.cluster.host_mut(MANAGER);
        manager.stop_daemon();
        run(Command::new("sh")
            .args(["-ec", script])
            .current_dir(manager.data_root()));
        manager.start();
        self.cluster.wait_ready(MANAGER, 3);
    }

    fn restore_manager(&mut self) {
        self.with_stopped_manager("rm -r swarm; tar -xpf ../swarm.tar");
        self.cluster.init(MANAGER, &["--force-new-cluster"]);
        self.check("the restore of the manager");
    }

    /// Exports a volume, deletes all its copies, and imports it under its name on another node.
    fn restore_volume(&mut self, volume: &str, services: &[(&str, usize)]) {
        let manager = self.cluster.host(MANAGER);
        let archive = manager.path(&format!("{volume}.tar"));
        shoal(
            manager,
            &format!("volume export --pause --output {archive} {volume}"),
        );
        let tasks = self
            .cluster
            .running(MANAGER, &format!("shop_{}", services[0].0));
        let other = if tasks[0].node == "node2" {
            "node3"
        } else {
            "node2"
        };

        for (service, _) in services {
            shoal(manager, &format!("service scale --detach shop_{service}=0"));
        }
        let release = || try_shoal(manager, &format!("volume release {volume}"));
        wait("the release", release, |output| output.status.success());
        for host in self.cluster.hosts() {
            let remove = || {
                let users = shoal(host, &format!("ps --all --quiet --filter volume={volume}"));
                try_shoal(host, &format!("rm {users}"));
                try_shoal(host, &format!("volume rm --force {volume}"))
            };
            wait("the volume's removal", remove, |output| {
                output.status.success() || output.stderr.contains("no such volume on this node")
            });
        }

        shoal(
            manager,
            &format!("volume import --node {other} --input {archive} {volume}"),
        );
        let set_home = || try_shoal(manager, &format!("volume home {volume} {other}"));
        wait("the new home", set_home, |output| output.status.success());
        for (service, replicas) in services {
            shoal(
                manager,
                &format!("service scale --detach shop_{service}={replicas}"),
            );
        }
        self.check(&format!("the restore of {volume}"));
    }

    /// Sends orders while `action` runs.
    fn under_load(&mut self, action: impl FnOnce(&Cluster) + Send) {
        thread::scope(|scope| {
            let action = scope.spawn(|| action(&self.cluster));
            while !action.is_finished() {
                self.orders.send(&self.cluster);
                thread::sleep(Duration::from_millis(300));
            }
        });
    }

    /// Checks that the shop accepts orders, and has the row and both files of every earlier order.
    fn check(&mut self, after: &str) {
        println!(
            "checking {} orders after {after}",
            self.orders.acknowledged.len()
        );
        let wanted = self.orders.acknowledged.len() + 6;
        wait(
            "new orders",
            || self.orders.send(&self.cluster),
            |count| *count >= wanted,
        );

        let status = || try_shoal(self.cluster.host(MANAGER), "status").stdout;
        wait("a healthy cluster", status, |status| {
            status.contains("No problems")
        });

        let acknowledged = &self.orders.acknowledged;
        let missing = || {
            let processed = self.get("processed").unwrap_or_default();
            acknowledged - &serde_json::from_str(&processed).unwrap_or_default()
        };
        wait("all rows to be processed", missing, BTreeSet::is_empty);

        let numbers: Vec<_> = acknowledged.iter().map(usize::to_string).collect();
        let missing = || {
            let files = self.get(&format!("uploads/{{{}}}{{,.copy}}", numbers.join(",")))?;
            let is_missing = |number: &&String| !files.contains(&format!("[{number}][{number}]"));
            Ok::<Vec<_>, String>(numbers.iter().filter(is_missing).collect())
        };
        wait("nginx to serve all files", missing, |missing| {
            *missing == Ok(Vec::new())
        });
    }

    fn get(&self, path: &str) -> Result<String, String> {
        self.cluster
            .client()
            .get(&(self.cluster.url(MANAGER, 8080) + path))
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        if thread::panicking() {
            for line in ["status", "volume ls --cluster", "stack ps --no-trunc shop"] {
                println!("{}", try_shoal(self.cluster.host(MANAGER), line).stdout);
            }
        }
    }
}

/// Waits long enough for several restarts at the maximum restart delay of one minute.
#[track_caller]
fn wait<T: Debug>(what: &str, mut look: impl FnMut() -> T, good: impl Fn(&T) -> bool) {
    let look = || {
        thread::sleep(Duration::from_millis(300));
        look()
    };
    wait_up_to(Duration::from_mins(4), what, look, good);
}

#[track_caller]
fn run(command: &mut Command) {
    let output = command.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&text)
    );
}
