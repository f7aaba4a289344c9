//! Runs cases with the docker CLI against the daemon on a host's socket.

use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command, Output},
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use cluster_tests::{DEADLINE, Host, busybox_tar, send, wait_for};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{
    cases::{self, Case},
    data, data_lines,
    facts::{Facts, Outcome},
    inspect,
    lan::Lan,
    machine::{FILES, Machine},
    normalize::Normalizer,
    probe::Probe,
};

/// The newest version that both daemons support.
const API_VERSION: &str = "1.45";

/// The number of cases that run at the same time.
const WORKERS: usize = 4;

/// Adds `peer` with its libraries, users, and directories that volumes are populated from, to the busybox image.
const EXTEND_ROOTFS: &str = r#"
cd rootfs
install -m 755 "$1" probe
install -m 755 "$2" bin/peer
for library in $(ldd "$2" | grep -o '/[^ ]*'); do install -D -m 755 "$library" ".$library"; done
echo 'app:x:1000:1001:app:/home/app:/bin/sh' >>etc/passwd
printf 'app:x:1001:\nstaff:x:50:app\naudio:x:29:\n' >>etc/group
install -d -m 750 -o 1000 -g 1001 data data/sub
install -m 640 -o 1000 -g 50 etc/group data/seed
ln -s data shortcut
chmod 755 . bin etc
chmod 644 etc/*
chmod 1777 tmp
tar -cf ../busybox.tar .
"#;

#[derive(Debug)]
pub(super) struct Runner<'a> {
    machine: &'a Machine,
    host: &'a Host,
    lan: Lan,
    rootfs: PathBuf,
}

impl<'a> Runner<'a> {
    /// Creates the images and networks of `setup.txt`.
    pub(super) fn new(machine: &'a Machine, host: &'a Host) -> Self {
        let rootfs = busybox_tar(host.dir()).unwrap();
        let lan = Lan::new(host);
        let mut extend = Command::new("sh");
        extend
            .args(["-ec", EXTEND_ROOTFS, "sh"])
            .arg(data("probe.sh"))
            .arg(lan.peer());
        assert!(extend.current_dir(host.dir()).status().unwrap().success());
        let runner = Self {
            machine,
            host,
            lan,
            rootfs,
        };
        for line in data_lines("setup.txt") {
            let output = runner.step(&cases::words(&line), "");
            assert!(output.status.success(), "{line}: {output:?}");
        }
        runner
    }

    pub(super) fn run_all(&self, cases: &[Case]) -> Vec<Outcome> {
        let outcomes: Vec<OnceLock<Outcome>> = cases.iter().map(|_| OnceLock::new()).collect();
        let next = AtomicUsize::new(0);
        let work = || {
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some(case) = cases.get(index) else { break };
                outcomes[index].get_or_init(|| self.run(case, &format!("case{index:04}")));
            }
        };
        thread::scope(|scope| {
            for _ in 0..WORKERS {
                scope.spawn(work);
            }
        });
        let outcomes = outcomes.into_iter();
        outcomes.map(|cell| cell.into_inner().unwrap()).collect()
    }

    /// Runs all steps, also after a failure, and then inspects and removes the container `name`.
    fn run(&self, case: &Case, name: &str) -> Outcome {
        let (mut statuses, mut stdout, mut error) = (Vec::new(), String::new(), String::new());
        for step in &case.steps {
            let output = self.step(step, name);
            statuses.push(output.status.code().unwrap_or(-1).to_string());
            stdout.push_str(&String::from_utf8_lossy(&output.stdout));
            if !output.status.success() && error.is_empty() {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let is_log = |line: &str| line.starts_with("WARNING") || line.starts_with("time=");
                error.extend(stderr.lines().find(|line| !is_log(line)));
            }
        }
        let peer_name = format!("{name}-peer");
        let inspect = |name| request(self.host, "GET", &format!("/containers/{name}/json"));
        let [container, peer] = [name, &peer_name].map(|name| inspect(name).unwrap_or_default());

        let (probe, mut output) = Probe::extract(&stdout);
        let probe = probe.map(|probe| probe.facts(self.host, &container, &peer));
        let mut facts = probe.unwrap_or_default();
        if !container.is_null() {
            facts.extend(inspect::facts(&container));
        }
        // Many commands only repeat the name or ID of a container.
        let is_id = |line: &str| container["Id"] == line || peer["Id"] == line;
        output.retain(|line| !is_id(line) && *line != name && *line != peer_name);
        facts.insert("output".to_owned(), Value::from(output).to_string());
        facts.insert("status".to_owned(), statuses.join(" "));
        for name in [name, &peer_name] {
            request(
                self.host,
                "DELETE",
                &format!("/containers/{name}?force=1&v=1"),
            );
        }

        let mut names = vec![
            (name.to_owned(), "$C"),
            (name.to_uppercase(), "$C"),
            (self.host.data_root(), "$DATA_ROOT"),
            (self.host.path(""), "$HOST_DIR/"),
            (FILES.to_owned(), "$FILES"),
            (self.machine.cgroup.clone(), "$CGROUP"),
        ];
        if let Some(id) = peer["Id"].as_str() {
            names.push((id.to_owned(), "<peer-id>"));
            names.push((id[..12].to_owned(), "<peer-short-id>"));
        }
        let normalizer = Normalizer {
            case: &case.text,
            names,
        };
        let normalize = |(key, value): (String, String)| {
            (normalizer.apply("", &key), normalizer.apply(&key, &value))
        };

        // A linked peer's line in /etc/hosts gets the same key as the container's own line. Keep the
        // container's line, whichever address is greater.
        let (of_peer, own): (Vec<_>, Vec<_>) = facts
            .into_iter()
            .map(normalize)
            .partition(|(_, value)| value.contains("<peer-short-id>"));
        let mut facts = Facts::from_iter(of_peer);
        facts.extend(own);

        Outcome {
            facts,
            error: normalizer.apply("", &error).chars().take(240).collect(),
        }
    }

    /// Runs a `docker` command, or a program on the machine that the first word names.
    fn step(&self, step: &[String], name: &str) -> Output {
        let mut words = step.to_vec();
        if cases::creates_container(step) {
            // The case's own flags come later on the command line, so they override these defaults.
            words.splice(1..1, ["--name=$C", "--pull=never"].map(str::to_owned));
        }
        let expand = |word: &String| {
            word.replace("$CGROUP", &self.machine.cgroup)
                .replace("$C", name)
                .replace("$FILES", FILES)
                .replace("$ROOTFS", &self.rootfs.to_string_lossy())
        };
        let (machine, program, words) = match words[0].as_str() {
            "@host" => (self.host, "env", &words[1..]),
            "@neighbour" => (&self.lan.neighbour, "env", &words[1..]),
            _ => (self.host, "docker", &words[..]),
        };
        let mut command = machine.in_network("timeout");
        command
            .args(["--signal=KILL", &DEADLINE.as_secs().to_string(), program])
            .args(words.iter().map(expand))
            .env_clear()
            .env("PATH", self.lan.path())
            .env("DOCKER_HOST", self.host.socket())
            .env("DOCKER_CONFIG", self.host.path("docker-config"))
            .env("DOCKER_API_VERSION", API_VERSION)
            .env("FROM_CLIENT", "client")
            .stdin(File::open(data("files/file")).unwrap());
        command.output().unwrap()
    }
}

/// Returns the body of a 200 response. Starting the CLI for these requests would double the test's time.
fn request(host: &Host, method: &str, path: &str) -> Option<Value> {
    let mut stream = UnixStream::connect(host.socket().strip_prefix("unix://")?).ok()?;
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let request = format!("{method} /v{API_VERSION}{path} HTTP/1.0\r\nHost: docker\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    let read = stream.read_to_string(&mut response);
    read.unwrap_or_else(|error| panic!("{method} {path}: {error}"));
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1) == Some("200")).then(|| serde_json::from_str(body).unwrap())
}

/// Debian's dockerd, with the network namespace, socket and data root of a host. It stops on drop.
#[derive(Debug)]
pub(super) struct Dockerd {
    pub version: String,
    process: Child,
    data_root: String,
}

impl Dockerd {
    pub(super) fn start(host: &Host) -> Self {
        let mut command = host.in_network(data("dockerd.sh"));
        command.args(["--host", &host.socket(), "--data-root", &host.data_root()]);
        let log = File::create(host.path("daemon.log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        let mut dockerd = Self {
            version: String::new(),
            process: command.spawn().unwrap(),
            data_root: host.data_root(),
        };
        let version = || request(host, "GET", "/version");
        let version = wait_for("dockerd to start", version, Option::is_some).unwrap();
        dockerd.version.extend(version["Version"].as_str());
        dockerd
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        send(self.process.id(), Signal::SIGTERM);
        self.process.wait().unwrap();
        // The host refuses to purge a data root of Docker.
        let _ = fs::remove_dir_all(&self.data_root);
    }
}
