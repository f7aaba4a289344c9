//! The leader guards the data, whichever client or loop asks for a change.

use std::{fs, thread};

use cluster_tests::{
    Cluster, GitServer, Host, Output,
    line::{contains_all, load_busybox, refused, shoal, try_docker, try_shoal},
    wait_for,
};
use serde_json::{Value, json};

use crate::monitoring::web_server::Viewer;

const DATA: &str = "/var/lib/postgresql/data";

/// A way to change a service. Each has its own stack, whose service `db` is a database on the worker.
struct Door {
    stack: &'static str,
    create: fn(&Site<'_>, &str),
    /// Asks for a number of replicas. An error is the text of a refusal.
    ask: fn(&Site<'_>, &str, u64) -> Result<(), String>,
}

const DOORS: [Door; 8] = [
    Door {
        stack: "deploy",
        create: create_project,
        ask: |site, stack, replicas| site.deploy(stack, &compose("data", replicas)),
    },
    Door {
        stack: "stack",
        create: create_stack,
        ask: |site, stack, replicas| site.deploy_stack(stack, replicas),
    },
    Door {
        stack: "update",
        create: create_project,
        ask: |site, stack, replicas| {
            site.run(&format!(
                "service update -d --force --replicas {replicas} {stack}_db"
            ))
        },
    },
    Door {
        stack: "scale",
        create: create_stack,
        ask: |site, stack, replicas| site.run(&format!("service scale -d {stack}_db={replicas}")),
    },
    Door {
        stack: "api",
        create: create_stack,
        ask: |site, stack, replicas| {
            let path = format!("/services/{stack}_db");
            let mut service = site.manager.api("GET", &path, None);
            service["Spec"]["Mode"]["Replicated"]["Replicas"] = replicas.into();
            let path = format!("{path}/update?version={}", service["Version"]["Index"]);
            site.manager.api("POST", &path, Some(&service["Spec"]));
            Ok(())
        },
    },
    Door {
        stack: "page",
        create: create_stack,
        ask: |site, stack, replicas| {
            let form = format!("action=scale&target={stack}_db&replicas={replicas}");
            contains_all(&site.viewer.act(&form), &["HTTP/1.1 200"]);
            Ok(())
        },
    },
    Door {
        stack: "auto",
        // A service with a named volume cannot be autoscaled at all.
        create: |site, stack| {
            let files = site.worker.path("files");
            fs::create_dir(&files).unwrap();
            site.deploy(stack, &compose(&files, 1)).unwrap();
        },
        ask: |site, stack, replicas| {
            let label = format!("shoal.autoscale=min={replicas},max=3,cpu=70");
            site.run(&format!(
                "service update -d --replicas 1 --label-add {label} {stack}_db"
            ))
        },
    },
    Door {
        stack: "follow",
        create: |site, stack| {
            site.publish(1);
            let allowed = ["--allow", "image=postgres"];
            site.git
                .follow(site.manager, stack, "#main", &allowed)
                .success("follow");
        },
        ask: |site, stack, replicas| {
            site.publish(replicas);
            site.run(&format!("project -p {stack} sync --resume"))
        },
    },
];

/// The ways to delete a volume on its node.
const REMOVALS: [fn(&Host, &str) -> Output; 3] = [
    |host, volume| try_shoal(host, &format!("volume rm {volume}")),
    |host, volume| try_docker(host, &format!("volume rm --force {volume}")),
    |host, volume| {
        let mut curl = host.in_network("curl");
        curl.args([
            "-sS",
            "--fail",
            "-X",
            "DELETE",
            "--unix-socket",
            &host.path("shoal.sock"),
        ]);
        let output = curl
            .arg(format!("http://shoal/v1.51/volumes/{volume}"))
            .output()
            .unwrap();
        Output {
            status: output.status,
            stdout: String::new(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    },
];

struct Site<'a> {
    manager: &'a Host,
    worker: &'a Host,
    git: GitServer,
    viewer: Viewer<'a>,
}

fn compose(source: &str, replicas: u64) -> Value {
    json!({"volumes": {"data": {}}, "services": {"db": {
        "image": "postgres:15",
        "entrypoint": ["sh", "-c", "httpd -f; exec postgres"],
        "stop_signal": "SIGKILL",
        "volumes": [format!("{source}:{DATA}")],
        "deploy": {
            "replicas": replicas,
            "resources": {"reservations": {"cpus": "0.01"}},
            "restart_policy": {"condition": "any"},
            "update_config": {"monitor": "200ms"},
        },
    }}})
}

fn create_project(site: &Site<'_>, stack: &str) {
    site.deploy(stack, &compose("data", 1)).unwrap();
}

fn create_stack(site: &Site<'_>, stack: &str) {
    site.deploy_stack(stack, 1).unwrap();
}

impl Site<'_> {
    fn run(&self, line: &str) -> Result<(), String> {
        let output = try_shoal(self.manager, line);
        let text = || format!("{}{}", output.stdout, output.stderr);
        output.status.success().then_some(()).ok_or_else(text)
    }

    fn write(&self, stack: &str, file: &Value) -> String {
        let path = self.manager.path(&format!("{stack}.yaml"));
        fs::write(&path, file.to_string()).unwrap();
        path
    }

    fn deploy(&self, stack: &str, file: &Value) -> Result<(), String> {
        let path = self.write(stack, file);
        self.run(&format!("deploy --yes --no-check -p {stack} -f {path}"))
    }

    fn deploy_stack(&self, stack: &str, replicas: u64) -> Result<(), String> {
        let path = self.write(stack, &compose("data", replicas));
        self.run(&format!(
            "stack deploy --detach --resolve-image never -c {path} {stack}"
        ))
    }

    fn publish(&self, replicas: u64) {
        self.git
            .write("compose.yaml", &compose("data", replicas).to_string());
        self.git.push("Scale the database");
    }

    fn is_pending(&self, stack: &str, reason: &str) -> bool {
        self.manager
            .tasks(&format!("{stack}_db"))
            .iter()
            .any(|task| {
                let status = &task["Status"];
                status["State"] == "pending"
                    && status["Err"]
                        .as_str()
                        .is_some_and(|err| err.contains(reason))
            })
    }

    /// Asks through all doors at once. Each must refuse with `refusal`, or leave a task pending
    /// with `reason`. `then` runs while the doors may still be waiting.
    fn attempt(&self, replicas: u64, reason: &str, refusal: &str, then: impl FnOnce()) {
        thread::scope(|scope| {
            let mut waiting = Vec::new();
            let asked = DOORS.iter().map(|door| {
                (
                    door.stack,
                    scope.spawn(move || (door.ask)(self, door.stack, replicas)),
                )
            });
            for (stack, asked) in asked.collect::<Vec<_>>() {
                let look = || self.is_pending(stack, reason) || asked.is_finished();
                wait_for(stack, look, |has_answer| *has_answer);
                if !asked.is_finished() {
                    waiting.push(asked);
                } else if let Err(text) = asked.join().unwrap() {
                    contains_all(&text, &[refusal]);
                } else {
                    wait_for(stack, || self.is_pending(stack, reason), |is_held| *is_held);
                }
            }

            then();
            for asked in waiting {
                if let Err(text) = asked.join().unwrap() {
                    contains_all(&text, &[refusal]);
                }
            }
        });
    }
}

fn containers(host: &Host, stack: &str) -> Vec<String> {
    let ids = shoal(host, &format!("ps --quiet --filter name={stack}_db"));
    ids.lines().map(str::to_owned).collect()
}

fn only_container(host: &Host, stack: &str) -> String {
    wait_for(stack, || containers(host, stack), |ids| ids.len() == 1).remove(0)
}

#[test]
fn no_door_starts_a_second_server_starts_without_the_data_or_deletes_it() {
    let cluster = Cluster::with_hosts(2, |_, host| Ok(host.with_args(&["--api-addr", ":2376"])));
    cluster.form(1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    for host in cluster.hosts() {
        load_busybox(host);
        shoal(host, "tag busybox:1 postgres:15");
    }
    let site = &Site {
        manager,
        worker,
        git: GitServer::start(manager.network(), "127.0.0.1"),
        viewer: Viewer::new(&cluster, "--role admin owner"),
    };
    let stacks = DOORS.map(|door| door.stack);

    shoal(manager, "node update --availability pause node1");
    thread::scope(|scope| {
        for door in &DOORS {
            scope.spawn(move || (door.create)(site, door.stack));
        }
    });
    for stack in stacks {
        let id = only_container(worker, stack);
        shoal(worker, &format!("exec {id} touch {DATA}/row"));
    }
    shoal(manager, "node update --availability active node1");

    site.attempt(2, "shoal.writers=many", "writers:", || {
        for stack in stacks {
            assert!(containers(worker, stack).len() <= 1, "{stack}");
        }
        assert_eq!(shoal(manager, "ps --quiet"), "");
    });

    for stack in stacks {
        shoal(manager, &format!("service scale -d {stack}_db=0"));
    }
    wait_for("no container", || shoal(worker, "ps -aq"), String::is_empty);
    for stack in stacks.iter().filter(|stack| **stack != "auto") {
        for remove in REMOVALS {
            let output = remove(worker, &format!("{stack}_data"));
            let is_in_use = ["in use by service", "409"]
                .iter()
                .any(|text| output.stderr.contains(text));
            assert!(is_in_use && !output.status.success(), "{output:?}");
        }
        refused(
            &try_shoal(manager, &format!("stack rm --volumes {stack}")),
            "--yes",
        );
    }
    shoal(worker, "volume prune --all --force");

    cluster.isolate(&[1]);
    cluster.wait_status(0, 1, "Down");
    refused(&try_shoal(manager, "node rm node2"), "api_data");
    site.attempt(1, "node2, which is down", "node2", || {
        assert_eq!(shoal(manager, "ps --quiet"), "");
        cluster.heal();
    });

    for stack in stacks {
        shoal(manager, &format!("service scale -d {stack}_db=1"));
        let id = only_container(worker, stack);
        shoal(worker, &format!("exec {id} cat {DATA}/row"));
    }
}
