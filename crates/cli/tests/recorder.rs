//! The same words given to the docker CLI and to ours must reach the daemon as the same request bodies, and say the same.
//!
//! A small server on a unix socket answers what both clients ask for and keeps every body that is posted. Without a
//! docker CLI on this machine there is nothing to compare with, and the tests fail.

use std::{
    io::{BufRead, BufReader, Read, Write},
    os::unix::net::{UnixListener, UnixStream},
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::{Arc, Mutex},
    thread,
};

use serde_json::{Value, json};

use crate::files;

/// A request that changes something: its path with the query, and its body.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Posted {
    pub(crate) target: String,
    pub(crate) body: Value,
}

pub(crate) struct Recorder {
    socket: PathBuf,
    posted: Arc<Mutex<Vec<Posted>>>,
    _dir: tempfile::TempDir,
}

impl Recorder {
    pub(crate) fn start(service: Value) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("api.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let posted = Arc::new(Mutex::new(Vec::new()));
        let record = posted.clone();
        // Ends with the process: nothing outlives a test but this thread, which owns no resource of the machine.
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (record, service) = (record.clone(), service.clone());
                thread::spawn(move || serve(stream, &record, &service));
            }
        });
        Self {
            socket,
            posted,
            _dir: dir,
        }
    }

    pub(crate) fn take(&self) -> Vec<Posted> {
        std::mem::take(&mut *self.posted.lock().unwrap())
    }

    /// Several containers are worked on at once, in any order.
    fn take_normalized(&self) -> Vec<Posted> {
        let mut posted: Vec<Posted> = self.take().into_iter().map(normalized).collect();
        posted.sort_by(|a, b| a.target.cmp(&b.target));
        posted
    }

    pub(crate) fn run(&self, program: &Path, words: &[&str]) -> Output {
        self.command(program, words).output().unwrap()
    }

    pub(crate) fn command(&self, program: &Path, words: &[&str]) -> Command {
        let mut command = Command::new(program);
        command
            .arg("-H")
            .arg(format!("unix://{}", self.socket.display()))
            .args(words)
            .env("DOCKER_CONFIG", self.socket.parent().unwrap())
            .env("DOCKER_API_VERSION", "1.50")
            .env("FROM_ENV", "value")
            .stdin(Stdio::null());
        command
    }
}

fn serve(stream: UnixStream, record: &Mutex<Vec<Posted>>, service: &Value) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let mut stream = stream;
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap_or(0) == 0 {
            return;
        }
        let mut words = line.split_whitespace();
        let (method, target) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
        let (method, target) = (method.to_owned(), target.to_owned());
        let mut length = 0;
        let mut chunked = false;
        let mut is_hijacked = false;
        loop {
            let mut header = String::new();
            reader.read_line(&mut header).unwrap();
            let header = header.trim().to_lowercase();
            if header.is_empty() {
                break;
            }
            if let Some(value) = header.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
            chunked |= header == "transfer-encoding: chunked";
            is_hijacked |= header == "upgrade: tcp";
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        while chunked {
            let mut size = String::new();
            reader.read_line(&mut size).unwrap();
            let size = usize::from_str_radix(size.trim(), 16).unwrap();
            let mut chunk = vec![0; size + 2];
            reader.read_exact(&mut chunk).unwrap();
            body.extend_from_slice(&chunk[..size]);
            chunked = size > 0;
        }
        // `/v1.50/path` and `/path` are the same.
        let bare = match target.strip_prefix("/v1.") {
            Some(rest) => format!("/{}", rest.split_once('/').map_or("", |(_, path)| path)),
            None => target.clone(),
        };
        // Clients may begin to wait at different times.
        let is_wait = bare
            .split('?')
            .next()
            .is_some_and(|path| path.ends_with("/wait"));
        if matches!(method.as_str(), "POST" | "DELETE") && !is_wait {
            let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
            record.lock().unwrap().push(Posted {
                target: bare.clone(),
                body,
            });
        }
        if is_hijacked {
            let head = b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";
            stream.write_all(head).unwrap();
            let wants = |stream: &str| !bare.contains('?') || bare.contains(stream);
            if wants("stdout=1") {
                stream.write_all(b"\x01\0\0\0\0\0\0\x04out\n").unwrap();
            }
            if wants("stderr=1") {
                stream.write_all(b"\x02\0\0\0\0\0\0\x04err\n").unwrap();
            }
            return;
        }
        if let Some((_, query)) = bare.split_once("/archive?") {
            stream
                .write_all(&files::answer(&method, query, &body))
                .unwrap();
            continue;
        }
        let (status, answer) = answer(&bare, service);
        if status == 204 {
            let head = "HTTP/1.1 204 X\r\nApi-Version: 1.50\r\n\r\n";
            stream.write_all(head.as_bytes()).unwrap();
            continue;
        }
        let answer = if method == "HEAD" {
            String::new()
        } else {
            answer.to_string()
        };
        let reply = format!(
            "HTTP/1.1 {status} X\r\nApi-Version: 1.50\r\nOstype: linux\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{answer}",
            answer.len()
        );
        if stream.write_all(reply.as_bytes()).is_err() {
            return;
        }
    }
}

fn answer(target: &str, service: &Value) -> (u16, Value) {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segments: Vec<&str> = path.trim_matches('/').split('/').collect();
    match segments.as_slice() {
        ["containers" | "exec", ..] | ["commit"] => container(&segments),
        ["_ping"] => (200, json!("OK")),
        ["services", "create"] => (201, json!({"ID": "serviceid"})),
        ["services", _, "update"] => (200, json!({"Warnings": null})),
        ["services", _] => (200, service.clone()),
        ["networks", "create"] => (201, json!({"Id": "networkid", "Warning": ""})),
        ["networks", name] => (
            200,
            json!({"Id": format!("id-of-{name}"), "Name": name, "Scope": "swarm"}),
        ),
        [kind @ ("secrets" | "configs")] => {
            // Every name that was asked for exists.
            let query = query
                .replace("%22", "\"")
                .replace("%7B", "{")
                .replace("%7D", "}");
            let query = query.replace("%3A", ":").replace("%2C", ",");
            let filters: Value =
                serde_json::from_str(query.strip_prefix("filters=").unwrap()).unwrap();
            let names = filters["name"].as_object().unwrap().keys();
            let items: Vec<Value> = names
                .map(|name| json!({"ID": format!("{kind}-{name}"), "Spec": {"Name": name, "Labels": {}}}))
                .collect();
            (200, items.into())
        }
        ["distribution", "pinned" | "pinned:1", ..] => (
            200,
            json!({"Descriptor": {"mediaType": "m", "digest": format!("sha256:{}", "a".repeat(64)), "size": 1},
                   "Platforms": [{"architecture": "amd64", "os": "linux"}, {"architecture": "arm", "os": "linux"}]}),
        ),
        ["secrets" | "configs", "create"] => (201, json!({"ID": "objectid"})),
        ["swarm", "init"] => (200, json!("nodeid")),
        ["swarm", "join" | "leave" | "update"]
        | ["nodes", _, "update"]
        | ["networks", _, "connect" | "disconnect"] => (200, Value::Null),
        ["swarm", "unlockkey"] => (200, json!({"UnlockKey": ""})),
        ["swarm"] => (200, swarm()),
        ["info"] => (
            200,
            json!({"Swarm": {"NodeID": "nodeid", "LocalNodeState": "active", "ControlAvailable": false}}),
        ),
        ["nodes", name] => (200, node(name)),
        _ => (404, json!({"message": format!("no such thing: {target}")})),
    }
}

/// A container that runs; there is none called `gone`, and no image `none`.
fn container(segments: &[&str]) -> (u16, Value) {
    match segments {
        [_, "gone", ..] => (404, json!({"message": "No such container: gone"})),
        ["containers", "create"] => (201, json!({"Id": "c".repeat(64), "Warnings": ["careful"]})),
        ["containers", "json"] => (200, json!([])),
        ["containers", "prune"] => (
            200,
            json!({"ContainersDeleted": ["a", "b"], "SpaceReclaimed": 5}),
        ),
        ["containers", _, "exec"] => (201, json!({"Id": "e".repeat(64)})),
        ["containers", _, "wait"] => (200, json!({"StatusCode": 3})),
        ["containers", _, "update"] => (200, json!({"Warnings": ["careful"]})),
        ["containers", _, "top"] => (
            200,
            json!({"Titles": ["PID", "COMMAND"], "Processes": [["1", "a long enough name to see"], ["20", "b"]]}),
        ),
        ["containers", _, "changes"] => (
            200,
            json!([{"Path": "/a", "Kind": 0}, {"Path": "/b c", "Kind": 1}, {"Path": "/d", "Kind": 2}]),
        ),
        ["containers", name, "json"] => (
            200,
            json!({
                "Id": name, "Name": format!("/{name}"), "State": {"Status": "running", "Running": true},
                "Config": {"Tty": false, "OpenStdin": true}, "HostConfig": {"AutoRemove": false},
                "NetworkSettings": {"Ports": {
                    "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}],
                    "9/udp": [{"HostIp": "1.2.3.4", "HostPort": "99"}], "81/tcp": null,
                }},
            }),
        ),
        ["exec", _, "json"] => (200, json!({"ExitCode": 5, "Running": false})),
        ["commit"] => (201, json!({"Id": "sha256:aa"})),
        _ => (204, Value::Null),
    }
}

fn swarm() -> Value {
    json!({
        "ID": "swarmid", "Version": {"Index": 7},
        "CreatedAt": "2026-01-01T00:00:00Z", "UpdatedAt": "2026-01-01T00:00:00Z",
        "Spec": {
            "Name": "default", "Labels": {"a": "b"},
            "Orchestration": {"TaskHistoryRetentionLimit": 5},
            "Raft": {"SnapshotInterval": 10000, "KeepOldSnapshots": 0, "LogEntriesForSlowFollowers": 500,
                     "ElectionTick": 10, "HeartbeatTick": 1},
            "Dispatcher": {"HeartbeatPeriod": 5_000_000_000_i64},
            "CAConfig": {"NodeCertExpiry": 7_776_000_000_000_000_i64},
            "TaskDefaults": {}, "EncryptionConfig": {"AutoLockManagers": false}
        },
        "TLSInfo": {"TrustRoot": "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"},
        "RootRotationInProgress": false,
        "JoinTokens": {"Worker": "SWMTKN-1-a-w", "Manager": "SWMTKN-1-a-m"}
    })
}

/// Whose name begins with `m` is a manager, and so is the one that answers.
fn node(name: &str) -> Value {
    let manages = name.starts_with('m') || name == "nodeid";
    let mut node = json!({
        "ID": name, "Version": {"Index": 3}, "CreatedAt": "2026-01-02T03:04:05.678Z",
        "Spec": {"Labels": {"old": "1"}, "Role": if manages { "manager" } else { "worker" },
                 "Availability": "active"},
        "Description": {
            "Hostname": "host", "Platform": {"Architecture": "x86_64", "OS": "linux"},
            "Resources": {"NanoCPUs": 2_000_000_000_i64, "MemoryBytes": 4_294_967_296_i64},
            "Engine": {"EngineVersion": "0.1.0"}
        },
        "Status": {"State": "ready", "Addr": "1.2.3.4"}
    });
    if manages {
        node["ManagerStatus"] = json!({"Reachability": "reachable", "Addr": "1.2.3.4:2377"});
    }
    node
}

/// Splits on spaces; `\ ` is a space inside a word.
fn split(line: &str) -> Vec<String> {
    line.replace("\\ ", "\u{1}")
        .split(' ')
        .map(|word| word.replace('\u{1}', " "))
        .collect()
}

/// Docker writes some lists in the order of a Go map, which is random: those are compared sorted. `1` and `1.0` are the
/// same number in JSON.
fn normalized(mut posted: Posted) -> Posted {
    fn walk(key: &str, value: &mut Value) {
        match value {
            Value::Object(map) => map.iter_mut().for_each(|(key, value)| walk(key, value)),
            Value::Array(items) => {
                for item in items.iter_mut() {
                    walk("", item);
                }
                if matches!(
                    key,
                    "Binds"
                        | "Env"
                        | "Secrets"
                        | "Configs"
                        | "Ports"
                        | "Config"
                        | "GenericResources"
                        | "Ulimits"
                ) {
                    items.sort_by_key(ToString::to_string);
                }
            }
            Value::Number(number) => {
                if let Some(float) = number.as_f64() {
                    *value = json!(float);
                }
            }
            _ => {}
        }
    }
    walk("", &mut posted.body);
    let (path, query) = posted
        .target
        .split_once('?')
        .unwrap_or((&posted.target, ""));
    // A parameter that is off or empty may as well be left out.
    let is_on = |parameter: &&str| !parameter.ends_with("=false") && !parameter.ends_with('=');
    let mut query: Vec<&str> = query.split('&').filter(is_on).collect();
    query.sort_unstable();
    posted.target = format!("{path}?{}", query.join("&")).replace('+', "%20");
    posted
}

pub(crate) fn docker() -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|dir| dir.join("docker"))
        .find(|program| program.is_file())
        .expect("there is no docker CLI to compare with: tests/run.sh --prepare installs it")
}

/// Fails unless each line makes both clients post the same, and end alike.
pub(crate) fn compare_requests(recorder: &Recorder, lines: &[&str]) {
    let docker = docker();
    let shoal = PathBuf::from(env!("CARGO_BIN_EXE_shoal"));
    let dir = recorder.socket.parent().unwrap();
    let (env_file, data) = (dir.join("env"), dir.join("data"));
    std::fs::write(
        &env_file,
        "# note\nA=1\nB = x\nFROM_ENV\nMISSING\nC=3\n".replace("B = x\n", "B=x y\n"),
    )
    .unwrap();
    std::fs::write(&data, b"content\n").unwrap();
    let mut differences = Vec::new();
    for line in lines {
        let line = line
            .replace("ENVFILE", env_file.to_str().unwrap())
            .replace("DATAFILE", data.to_str().unwrap());
        let words = split(&line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let theirs = recorder.run(&docker, &words);
        let expected = recorder.take_normalized();
        let ours = recorder.run(&shoal, &words);
        let actual = recorder.take_normalized();
        if expected.is_empty() || expected != actual || theirs.status.code() != ours.status.code() {
            let show = |output: &Output, posted: &[Posted]| {
                let bodies: Vec<String> = posted
                    .iter()
                    .map(|posted| format!("{} {}", posted.target, posted.body))
                    .collect();
                format!(
                    "{:?} {}{}\n    {}",
                    output.status.code(),
                    String::from_utf8_lossy(&output.stdout),
                    String::from_utf8_lossy(&output.stderr),
                    bodies.join("\n    ")
                )
            };
            differences.push(format!(
                "{line}\n  docker: {}\n  shoal:  {}",
                show(&theirs, &expected),
                show(&ours, &actual)
            ));
        }
    }
    assert!(
        differences.is_empty(),
        "{} of {} lines differ:\n{}",
        differences.len(),
        lines.len(),
        differences.join("\n")
    );
}

/// The first line of an error, with the program's name taken out.
fn complaint(output: &Output) -> String {
    let text = String::from_utf8_lossy(&output.stderr);
    text.lines().next().unwrap_or("").replace("docker", "shoal")
}

/// Fails unless both clients refuse each line with the same first line of an error, and post nothing.
pub(crate) fn compare_refusals(recorder: &Recorder, lines: &[&str]) {
    let docker = docker();
    let shoal = PathBuf::from(env!("CARGO_BIN_EXE_shoal"));
    let mut differences = Vec::new();
    for line in lines {
        let words = split(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let theirs = recorder.run(&docker, &words);
        let ours = recorder.run(&shoal, &words);
        assert_eq!(
            recorder.take(),
            [],
            "{line}: a refused command must change nothing"
        );
        let (expected, actual) = (complaint(&theirs), complaint(&ours));
        if expected != actual || theirs.status.code() != ours.status.code() || ours.status.success()
        {
            differences.push(format!(
                "{line}\n  docker: {:?} {expected}\n  shoal:  {:?} {actual}",
                theirs.status.code(),
                ours.status.code()
            ));
        }
    }
    assert!(
        differences.is_empty(),
        "{} of {} lines differ:\n{}",
        differences.len(),
        lines.len(),
        differences.join("\n")
    );
}

/// Fails unless both clients print the same for each line, except for the program's name.
pub(crate) fn compare_output(recorder: &Recorder, lines: &[&str]) {
    let docker = docker();
    let shoal = PathBuf::from(env!("CARGO_BIN_EXE_shoal"));
    let said = |output: &Output| {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace("docker", "shoal");
        let out = text(&output.stdout);
        // Docker sets the values of pages off with tabs.
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let lines: Vec<String> = out.trim_end().lines().map(words).collect();
        // Docker does not say that a list covers one node of several.
        let errors = text(&output.stderr);
        let errors = errors.lines().filter(|line| !line.starts_with("Only the "));
        (
            output.status.code(),
            lines.join("\n"),
            errors.collect::<Vec<_>>().join("\n").trim().to_owned(),
        )
    };
    let mut differences = Vec::new();
    for line in lines {
        let words = split(line);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let expected = said(&recorder.run(&docker, &words));
        let actual = said(&recorder.run(&shoal, &words));
        if expected != actual {
            differences.push(format!(
                "{line}\n  docker: {expected:?}\n  shoal:  {actual:?}"
            ));
        }
    }
    assert!(
        differences.is_empty(),
        "{} of {} lines differ:\n{}",
        differences.len(),
        lines.len(),
        differences.join("\n")
    );
}
