//! Takes one project through its phases and observes it.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Output},
};

use cluster_tests::{send, wait_for};
use nix::sys::signal::Signal;

use super::{
    cases::{Facts, Project},
    target::Target,
};

pub(super) struct Run<'a> {
    target: &'a Target,
    project: &'a Project,
    directory: PathBuf,
    /// Whether the last deployment exited with status 0.
    pub succeeded: bool,
    /// The output of all deployments.
    pub output: String,
}

struct Container {
    service: String,
    node: usize,
    id: String,
}

impl<'a> Run<'a> {
    pub(super) fn new(target: &'a Target, project: &'a Project) -> Self {
        Self::below(target, project, "/mnt/projects")
    }

    pub(super) fn below(target: &'a Target, project: &'a Project, parent: &str) -> Self {
        let directory = PathBuf::from(parent).join(&project.name);
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("compose.yaml"), &project.compose).unwrap();
        Self {
            target,
            project,
            directory,
            succeeded: false,
            output: String::new(),
        }
    }

    pub(super) fn start_phase(&mut self, phase: &str) {
        match phase {
            "deployed" => self.deploy("1", "first"),
            "changed" => self.deploy("2", "second"),
            _ => self.crash(),
        }
    }

    fn deploy(&mut self, version: &str, directive: &str) {
        self.prepare(version, directive);
        self.apply(version);
    }

    pub(super) fn prepare(&self, version: &str, directive: &str) {
        for script in self.project.arguments(&[directive, "both"]) {
            let script = format!("umask 022; {script}");
            let output = self.run(Command::new("sh").args(["-ec", &script]), version);
            assert!(output.status.success(), "{script}: {output:?}");
        }
        if self.project.compose.contains("$REGISTRY") {
            self.target.push(&self.project.name, version);
        }
    }

    pub(super) fn apply(&mut self, version: &str) {
        let arguments = match self.target.dockerd {
            Some(_) => ["up", "--detach", "--build", "--remove-orphans"],
            None => ["deploy", "--yes", "--no-check", "--prune"],
        };
        let mut output = self.run(self.target.client().args(arguments), version);
        if self.project.has("accept") && self.target.dockerd.is_none() && version == "2" {
            let refusal = String::from_utf8_lossy(&output.stderr).into_owned();
            let (_, flags) = refusal.split_once(", add: --accept ").expect("a hazard");
            let flags = flags.lines().next().unwrap().replace('\'', "");
            let mut again = self.target.client();
            again
                .args(arguments)
                .arg("--accept")
                .args(flags.split_whitespace());
            output = self.run(&mut again, version);
        }
        self.succeeded = output.status.success();
        self.output += &String::from_utf8_lossy(&[output.stdout, output.stderr].concat());
    }

    pub(super) fn run(&self, command: &mut Command, version: &str) -> Output {
        command
            .current_dir(&self.directory)
            .env("PWD", &self.directory)
            .env("V", version)
            .env("COMPOSE_PROFILES", format!("v{version}"))
            .output()
            .unwrap()
    }

    /// Kills the containers' main processes, and waits until the daemons have noticed.
    fn crash(&self) {
        let named = self.project.arguments(&["crash"]).join(" ");
        for Container { service, node, id } in self.containers() {
            if !named.is_empty() && !named.split(' ').any(|name| name == service) {
                continue;
            }

            let inspect = ["inspect", "--format", "{{.State.Pid}}", &id];
            let host = self.target.cluster.host(node);
            let pid = || host.try_docker(&inspect).stdout.trim().parse().unwrap_or(0);
            let old: u32 = pid();
            if old > 0 {
                send(old, Signal::SIGKILL);
                wait_for("the container to exit", pid, |pid| *pid != old);
            }
        }
    }

    /// Returns the running containers, sorted by service.
    fn containers(&self) -> Vec<Container> {
        let name = &self.project.name;
        let (project_label, service_label) = match self.target.dockerd {
            Some(_) => ("com.docker.compose.project", "com.docker.compose.service"),
            None => (
                "com.docker.stack.namespace",
                "com.docker.swarm.service.name",
            ),
        };
        let path = format!(
            "/containers/json?filters=%7B%22label%22:%5B%22{project_label}={name}%22%5D%7D"
        );

        let mut containers = Vec::new();
        for (node, host) in self.target.cluster.hosts().iter().enumerate() {
            // The URL has no API version, because dockerd and Shoal support different ones.
            let mut curl = host.in_network("curl");
            curl.args(["-sS", "--unix-socket", &host.path("shoal.sock")]);
            let list = curl.arg(format!("http://engine{path}")).output().unwrap();
            let list: Vec<serde_json::Value> = serde_json::from_slice(&list.stdout).unwrap();
            for container in list.iter().filter(|c| c["State"] == "running") {
                let service = container["Labels"][service_label].as_str().unwrap();
                containers.push(Container {
                    service: service.trim_start_matches(&format!("{name}_")).to_owned(),
                    node,
                    id: container["Id"].as_str().unwrap().to_owned(),
                });
            }
        }

        containers.sort_by(|a, b| a.service.cmp(&b.service));
        containers
    }

    pub(super) fn observe(&self) -> Facts {
        let containers = self.containers();
        let running: Vec<_> = containers.iter().map(|c| c.service.as_str()).collect();
        let mut facts = Facts::from([
            ("succeeded".to_owned(), self.succeeded.to_string()),
            ("running".to_owned(), running.join(" ")),
        ]);

        for (place, probe) in self.project.probes() {
            let (service, script) = probe.split_once(": ").expect(probe);
            let replicas = containers.iter().filter(|c| c.service == service);
            let mut outputs: Vec<_> = replicas.map(|c| self.probe(place, c, script)).collect();
            outputs.sort();
            facts.insert(
                format!("{place} {probe}"),
                outputs.join(" | ").trim().to_owned(),
            );
        }
        facts
    }

    fn probe(&self, place: &str, container: &Container, script: &str) -> String {
        let cluster = &self.target.cluster;
        let host = cluster.host(container.node);
        let script = format!("exec 2>&1; PATH=/mnt/bin:$PATH; {script}");

        let output = if place == "in" {
            let output = host.try_docker(&["exec", &container.id, "sh", "-c", &script]);
            output.stdout + &output.stderr
        } else {
            let network = if place == "node" {
                host.network()
            } else {
                cluster.client()
            };
            let mut shell = network.command("sh");
            shell
                .args(["-c", &script])
                .env("NODE", cluster.addr(container.node).to_string());
            String::from_utf8(shell.output().unwrap().stdout).unwrap()
        };
        output.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        let arguments = match self.target.dockerd {
            Some(_) => ["down", "--volumes", "--remove-orphans"],
            None => ["stack", "rm", &self.project.name],
        };
        self.run(self.target.client().args(arguments), "2");
    }
}
