//! A container gets the access and the settings that were requested, and `inspect` returns them.

use std::{fs, process::Command};

use cluster_tests::{
    Host,
    line::{contains_all, docker, docker_json, load_busybox, try_docker},
    wait_for,
};
use serde_json::{Value, json};

fn host() -> Host {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    host
}

/// Runs a script in a temporary container and returns both output streams.
fn sh(host: &Host, flags: &str, script: &str) -> String {
    let mut words = vec!["run", "--rm"];
    words.extend(flags.split_whitespace());
    words.extend(["busybox:1", "sh", "-c", script]);
    let output = host.try_docker(&words);
    output.stdout + &output.stderr
}

/// Sends a request that may fail, and returns the status and the body.
fn request(host: &Host, method: &str, path: &str, body: &Value) -> (u16, Value) {
    let output = Command::new("curl")
        .args(["-sS", "-w", "%{http_code}", "-X", method, "--unix-socket"])
        .arg(host.path("shoal.sock"))
        .args(["-H", "Content-Type: application/json", "--data"])
        .args([body.to_string(), format!("http://shoal{path}")])
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let (body, status) = text.split_at(text.len() - 3);
    let body = serde_json::from_str(body).unwrap_or_default();
    (status.parse().unwrap(), body)
}

fn inspect(host: &Host, name: &str) -> Value {
    host.api("GET", &format!("/containers/{name}/json"), None)
}

#[test]
fn the_isolation_flags_of_docker_run_are_enforced() {
    let host = host();
    let script = "grep CapEff /proc/self/status | cut -f2; unshare -u true";
    let output = sh(&host, "--cap-add ALL --cap-drop SYS_ADMIN", script);
    let mask = u64::from_str_radix(output.lines().next().unwrap(), 16).unwrap();
    let (net_admin, sys_admin) = (1 << 12, 1 << 21);
    assert_eq!(mask & (net_admin | sys_admin), net_admin);
    contains_all(&output, &["Operation not permitted"]);

    let shared = host.path("shared");
    let line = format!("create --name owner -v {shared}:/d:ro -v /rw busybox:1 true");
    docker(&host, &line);
    for (mode, target) in [(":rw", "/d"), (":z", "/d"), ("", "/d"), (":ro,z", "/rw")] {
        let flags = format!("--volumes-from owner{mode}");
        let output = sh(&host, &flags, &format!("touch {target}/x"));
        contains_all(&output, &["Read-only file system"]);
    }

    let script = "for f in hosts hostname resolv.conf; do echo >>/etc/$f; done";
    let output = sh(&host, "--read-only", script);
    assert_eq!(output.matches("Read-only file system").count(), 3);

    for (mode, is_shared) in [("private", false), ("none", false), ("shareable", true)] {
        let line = format!("run -d --name {mode} --ipc {mode} busybox:1 sleep 1000");
        docker(&host, &line);
        let output = sh(&host, &format!("--ipc container:{mode}"), "echo joined");
        let expected = if is_shared {
            "joined"
        } else {
            "non-shareable IPC"
        };
        contains_all(&output, &[expected]);
    }
    let line = "run --rm --security-opt writable-cgroups --security-opt no-new-privileges=1 busybox:1 \
                cat /proc/mounts /proc/self/status";
    let output = host.shoal(&line.split(' ').collect::<Vec<_>>());
    contains_all(&output, &["NoNewPrivs:\t1"]);
    let is_writable = |line: &str| line.starts_with("cgroup") && line.contains(" rw,");
    assert!(output.lines().any(is_writable), "{output}");
    let output = sh(&host, "--device /etc", "echo ran");
    contains_all(&output, &["not a device node"]);
}

#[test]
fn a_shared_anonymous_volume_is_removed_only_with_its_last_container() {
    let host = host();
    let line =
        "run --name owner -v /store --mount dst=/bin2 --tmpfs /t busybox:1 touch /store/file";
    docker(&host, line);
    let flags = "--volumes-from owner -v /store";
    assert_eq!(
        sh(&host, flags, "ls /store; grep ' /t ' /proc/mounts"),
        "file\n"
    );

    docker(&host, "run --name maker busybox:1 cp -r /etc /bin2");
    docker(&host, "commit maker filled");
    let line = "run --name borrower --volumes-from owner filled ls /bin2";
    assert_eq!(docker(&host, line), "");
    docker(&host, "rm --volumes owner");
    assert_eq!(docker(&host, "volume ls --quiet").lines().count(), 2);
    docker(&host, "rm --volumes borrower");
    assert_eq!(docker(&host, "volume ls --quiet"), "");

    // `/dev` has submounts on every host.
    let script = "grep -o ' /host/shm tmpfs r[ow]' /proc/mounts | tail -1";
    let bind = "--mount type=bind,src=/dev,dst=/host,ro,bind-propagation=rprivate,bind-recursive";
    for (mode, expected) in [
        ("enabled", "/host/shm tmpfs ro"),
        ("readonly", "/host/shm tmpfs ro"),
        ("writable", "/host/shm tmpfs rw"),
        ("disabled", ""),
    ] {
        assert_eq!(
            sh(&host, &format!("{bind}={mode}"), script).trim(),
            expected
        );
    }
}

#[test]
fn inspecting_a_container_shows_the_requested_settings_and_the_docker_defaults() {
    let host = host();
    docker(&host, "network create other");
    let (root, other) = (host.data_root(), host.path("other"));
    let sent = json!({
        "Image": "busybox:1", "Entrypoint": [], "Cmd": ["sleep", "1000"], "WorkingDir": "/tmp/", "Hostname": "box",
        "Env": ["GONE", "A=b"], "StopTimeout": 0,
        "HostConfig": {
            "Binds": [format!("{root}:/a"), format!("{other}:/b:ro"), "named:/c"], "Tmpfs": {"/t": ""},
            "Mounts": [{"Type": "volume", "Source": "named", "Target": "/d"}],
            "Ulimits": [{"Name": "core", "Soft": 0, "Hard": 0}],
            "MemorySwappiness": 0, "PidsLimit": 20, "CapAdd": [], "ReadonlyPaths": [], "PortBindings": {"80/tcp": []},
        },
    });
    host.api("POST", "/containers/create?name=app", Some(&sent));
    docker(&host, "network disconnect bridge app");
    docker(&host, "network connect other app");
    docker(&host, "network connect --alias web other app");
    docker(&host, "start app");

    let shown = inspect(&host, "app");
    let (config, host_config) = (&shown["Config"], &shown["HostConfig"]);
    for (key, value) in sent["HostConfig"].as_object().unwrap() {
        assert_eq!(&host_config[key], value, "{key}");
    }
    for key in ["Entrypoint", "Cmd", "StopTimeout"] {
        assert_eq!(config[key], sent[key], "{key}");
    }
    assert_eq!([&config["Env"][0], &config["Env"][1]], ["GONE", "A=b"]);
    assert_eq!(config["WorkingDir"], "/tmp");
    assert_eq!(host_config["NetworkMode"], "bridge");
    contains_all(&host_config["MaskedPaths"].to_string(), &["/proc/kcore"]);
    let mounts = shown["Mounts"].as_array().unwrap().iter();
    let mounts = mounts.map(|m| json!([m["Destination"], m["Mode"], m["Propagation"]]));
    let expected = json!([
        ["/a", "", "rslave"],
        ["/b", "ro", "rprivate"],
        ["/c", "z", ""],
        ["/d", "z", ""]
    ]);
    assert_eq!(mounts.collect::<Value>(), expected);
    let id = &shown["Id"].as_str().unwrap()[..12];
    let endpoint = &shown["NetworkSettings"]["Networks"]["other"];
    assert_eq!(endpoint["Aliases"], json!(["web"]));
    assert_eq!(endpoint["DNSNames"], json!(["app", "web", id, "box"]));
    let (_, older) = request(&host, "GET", "/v1.44/containers/app/json", &Value::Null);
    let aliases = &older["NetworkSettings"]["Networks"]["other"]["Aliases"];
    assert_eq!(*aliases, json!(["web", id, "box"]));

    let script = "cat /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max 2>/dev/null; true";
    for (limit, in_kernel, shown) in [(-1, "max\n", 0), (30, "30\n", 30), (0, "max\n", 0)] {
        let update = json!({"PidsLimit": limit});
        host.api("POST", "/containers/app/update", Some(&update));
        assert_eq!(host.docker(&["exec", "app", "sh", "-c", script]), in_kernel);
        assert_eq!(inspect(&host, "app")["HostConfig"]["PidsLimit"], shown);
    }
}

#[test]
fn removing_a_container_removes_its_exec_sessions() {
    let host = host();
    docker(&host, "run -d --name plain busybox:1 sleep 1000");
    docker(&host, "run -dt --name tty busybox:1 sleep 1000");
    docker(
        &host,
        "run -dt --name set -e TERM=vt100 busybox:1 sleep 1000",
    );
    for (words, expected) in [
        ("-t plain", Some("TERM=xterm")),
        ("-t -e TERM=dumb plain", Some("TERM=dumb")),
        ("tty", None),
        ("set", Some("TERM=vt100")),
        ("-t set", Some("TERM=vt100")),
    ] {
        let env = docker(&host, &format!("exec {words} env"));
        assert_eq!(env.lines().find(|line| line.starts_with("TERM")), expected);
    }
    assert_eq!(sh(&host, "-e HOME=", "echo $HOME"), "/root\n");

    let create = |user: &str| {
        let body = json!({"Cmd": ["true"], "User": user});
        request(&host, "POST", "/containers/plain/exec", &body)
    };
    for (user, message) in [("none", "find user none"), ("0:none", "find group none")] {
        let (status, body) = create(user);
        assert_eq!(status, 400);
        contains_all(&body.to_string(), &[message]);
    }
    let path = format!("/exec/{}", create("root:7").1["Id"].as_str().unwrap());
    let start = || request(&host, "POST", &format!("{path}/start"), &json!({})).0;
    assert_eq!(start(), 200);
    docker(&host, "rm --force plain");
    let (status, _) = request(&host, "GET", &format!("{path}/json"), &Value::Null);
    assert_eq!((status, start()), (404, 404));
}

#[test]
fn starting_a_container_resolves_its_networks_and_links() {
    let host = host();
    docker(&host, "create --name early --network late busybox:1 true");
    let line = "create --name side --network container:db busybox:1 sleep 1000";
    docker(&host, line);
    for (name, message) in [
        ("early", "network late not found"),
        ("side", "No such container: db"),
    ] {
        let output = try_docker(&host, &format!("start {name}"));
        contains_all(&output.stderr, &[message]);
    }
    docker(&host, "network create late");
    docker(
        &host,
        "run -d --name db --hostname store busybox:1 sleep 1000",
    );
    docker(&host, "start early side");
    assert_eq!(docker(&host, "exec side hostname"), "store\n");

    docker(
        &host,
        "run -d --name web --link side:sql busybox:1 sleep 1000",
    );
    let entry = || {
        let addr = docker_json(&host, "inspect db")[0]["NetworkSettings"]["IPAddress"].take();
        format!("{}\tsql store db\n", addr.as_str().unwrap())
    };
    let hosts_path = inspect(&host, "web")["HostsPath"].take();
    let hosts = || fs::read_to_string(hosts_path.as_str().unwrap()).unwrap();
    let first = entry();
    contains_all(&docker(&host, "exec web cat /etc/hosts"), &[&first]);
    assert_eq!(inspect(&host, "web/sql")["Name"], "/side");
    docker(&host, "kill side db");
    docker(
        &host,
        "run -d --name takes-the-address busybox:1 sleep 1000",
    );
    docker(&host, "start db");
    let second = entry();
    let hosts = wait_for("the new address", hosts, |hosts| hosts.contains(&second));
    assert!(!hosts.contains(&first), "{hosts}");
}
