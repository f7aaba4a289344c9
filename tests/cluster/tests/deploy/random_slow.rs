//! Random releases and mistakes on real daemons. The client's simulation has many more kinds of
//! edit, but it cannot show the rules that the leader and the nodes enforce.

use std::{env, fs};

use cluster_tests::{Cluster, Host, binary, busybox_tar, line::shoal};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

const COMPOSE: &str = r"
x-common: &common
  command: sleep 9999
  restart: always
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 200ms}}
services:
  web: {<<: *common, build: ., volumes: ['./html:/html'], pre_start: [{command: grep -v broken /version}]}
  db: {<<: *common, image: busybox, volumes: ['rows:/rows', '~/${COMPOSE_PROJECT_NAME}:/files']}
volumes: {rows: {name: '${OWNER}-rows'}}
";

#[derive(Debug, Clone, Copy)]
enum Action {
    Release,
    FailedRelease,
    Draft,
    Rollback,
    Preview,
}

struct Shop<'a> {
    host: &'a Host,
    name: String,
    /// The versions of the recorded deployments.
    versions: Vec<String>,
    rows: usize,
}

impl Shop<'_> {
    /// Deploys `version` from the machine of the developer with that number.
    fn deploy(&self, developer: u32, version: &str, flags: &str) -> bool {
        let home = self.host.path(&format!("home{developer}"));
        let checkout = format!("{home}/src/{}", self.name);
        fs::create_dir_all(format!("{checkout}/html")).unwrap();
        for (file, text) in [
            ("compose.yaml", COMPOSE),
            ("Dockerfile", "FROM busybox\nCOPY html/version /"),
            ("html/version", version),
        ] {
            fs::write(format!("{checkout}/{file}"), text).unwrap();
        }

        let line = format!(
            "--host {} deploy -q -f {checkout}/compose.yaml {flags}",
            self.host.socket()
        );
        let mut command = self.host.in_network(binary());
        let output = command
            .args(line.split(' '))
            .env("HOME", home)
            .env("OWNER", &self.name)
            .output()
            .unwrap();
        eprintln!(
            "{version} {flags}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        output.status.success()
    }

    fn perform(&mut self, action: Action, developer: u32) {
        let version = format!("v{}", self.rows);
        match action {
            Action::Release => {
                assert!(self.deploy(developer, &version, "--safe"));
                self.versions.push(version);
            }
            Action::FailedRelease => assert!(!self.deploy(developer, "broken", "--safe")),
            Action::Draft => assert!(self.deploy(developer, &version, "--plan")),
            Action::Rollback => {
                let previous = self.versions.iter().nth_back(1).cloned();
                assert_eq!(
                    self.deploy(developer, &version, "--safe --rollback"),
                    previous.is_some()
                );
                self.versions.extend(previous);
            }
            Action::Preview => {
                if self.deploy(developer, &version, "--safe -p pr-1 --expires 1h") {
                    shoal(self.host, "project -p pr-1 exec db rm /rows/log");
                }
            }
        }
    }

    /// Adds a row in each place, and checks the earlier rows and the version.
    fn check(&mut self) {
        self.rows += 1;
        let run = |service, script: &str| {
            self.host.shoal(&[
                "project", "-p", &self.name, "exec", service, "sh", "-ec", script,
            ])
        };

        for (service, directory) in [("db", "/rows"), ("db", "/files"), ("web", "/html")] {
            let rows = run(service, &format!("cd {directory}; echo row >>log; cat log"));
            assert_eq!(rows.lines().count(), self.rows, "{directory}");
        }
        assert_eq!(
            run("web", "cat /version /html/version"),
            self.versions.last().unwrap().repeat(2)
        );
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn production_keeps_its_data_and_version_whoever_deploys_or_restarts_it() {
    use Action::{Draft, FailedRelease, Preview, Release, Rollback};

    let cluster = Cluster::formed(1, 1);
    cluster.import("busybox", busybox_tar);

    for seed in 0..env::var("SHOAL_SEEDS").map_or(3, |count| count.parse().unwrap()) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut shop = Shop {
            host: cluster.host(0),
            name: format!("seed{seed}"),
            versions: Vec::new(),
            rows: 0,
        };
        let mut actions = [
            Release,
            Release,
            Release,
            FailedRelease,
            Draft,
            Rollback,
            Preview,
        ];
        actions[1..].shuffle(rng);

        for action in actions {
            shop.perform(action, rng.random_range(0..3));
            if rng.random() {
                shoal(shop.host, &format!("project -p {} restart web", shop.name));
            }
            shop.check();
        }
        shoal(
            shop.host,
            &format!("stack rm --volumes --yes {}", shop.name),
        );
    }
}
