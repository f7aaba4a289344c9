//! Options of `docker run` that involve the host: parent cgroups, CDI devices, links and ports.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{
    Host,
    line::{contains_all, docker, load_busybox, try_docker},
    wait_for,
};

fn host() -> Host {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    host
}

/// A file on the test machine that is removed on drop.
struct OfMachine(PathBuf);

impl OfMachine {
    fn write(path: &str, text: &str) -> Self {
        let path = PathBuf::from(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        Self(path)
    }
}

impl Drop for OfMachine {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
        // This fails if the directory has other files.
        let _ = fs::remove_dir(self.0.parent().unwrap());
    }
}

/// Asserts that `docker run` fails with `reason`.
#[track_caller]
fn refused(host: &Host, flags: &str, reason: &str) {
    let output = try_docker(
        host,
        &format!("run --rm --pull never {flags} busybox:1 true"),
    );
    assert_eq!(output.status.code(), Some(125), "{flags}: {output:?}");
    assert!(output.stderr.contains(reason), "{flags}: {}", output.stderr);
}

#[test]
fn a_container_runs_in_the_requested_parent_cgroup() {
    let host = host();
    let parent = format!("shoal-asked-{}", std::process::id());
    let line = format!(
        "run --detach --pull never --name one --cgroup-parent /{parent}/web --memory 64m --cpuset-cpus 0 \
         --cgroupns host busybox:1 sleep 1000"
    );
    let id = docker(&host, &line);
    let place = format!("{parent}/web/{}", id.trim());
    let groups = || docker(&host, "exec one cat /proc/self/cgroup");
    contains_all(&groups(), &[&place]);
    docker(&host, "update --memory 80m --memory-swap 160m one");
    let usage = || try_docker(&host, "stats --no-stream --format {{.MemUsage}} one").stdout;
    contains_all(&usage(), &["80MiB"]);
    // A new supervisor finds the container in that cgroup, and cleans up after it.
    let pid = host.supervisor_pid().to_string();
    assert!(
        Command::new("kill")
            .args(["-9", &pid])
            .status()
            .unwrap()
            .success()
    );
    wait_for("a supervisor", usage, |text| text.contains("80MiB"));
    contains_all(&groups(), &[&place]);
    docker(&host, "rm --force one");
    let trees = fs::read_dir("/sys/fs/cgroup").unwrap().flatten();
    let trees = trees.map(|entry| entry.path());
    for tree in trees.chain([Path::new("/sys/fs/cgroup").into()]) {
        assert!(!tree.join(&place).exists(), "{tree:?}");
        let _ = fs::remove_dir(tree.join(&parent).join("web"));
        let _ = fs::remove_dir(tree.join(&parent));
    }
    refused(&host, "--cgroup-parent ../x", "invalid cgroup parent");
}

#[test]
fn cdi_devices_are_resolved_by_name() {
    let host = host();
    let vendor = format!("shoal{}.test", std::process::id());
    refused(
        &host,
        "--gpus all",
        "could not select device driver \"\" with capabilities: [[gpu]]",
    );
    let camera = format!("--device {vendor}/camera=front");
    refused(&host, &camera, "unresolvable CDI devices");
    let hook = host.dir().join("hook");
    // The hook finds the container's root in the same way as real vendor hooks.
    let script = "#!/bin/sh\nbundle=$(sed 's/.*\"bundle\":\"\\([^\"]*\\)\".*/\\1/')\n\
                  root=$(sed 's/.*\"path\":\"\\([^\"]*\\)\".*/\\1/' $bundle/config.json)\n\
                  [ \"$1\" = fail ] && echo no camera >&2 && exit 3\n\
                  echo \"$1 $MODE\" >$root/etc/camera\n";
    fs::write(&hook, script).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(&hook, mode).unwrap();
    let hook = hook.display();
    let _file = OfMachine::write(
        &format!("/etc/cdi/{vendor}.yaml"),
        &format!(
            "cdiVersion: 0.6.0\nkind: {vendor}/camera\n\
             containerEdits:\n  env: [CAMERA=yes]\n\
             devices:\n\
             - name: front\n  containerEdits:\n\
             \x20   deviceNodes: [{{path: /dev/camera, hostPath: /dev/kmsg, permissions: r}}]\n\
             \x20   mounts: [{{hostPath: {hook}, containerPath: /opt/driver, options: [ro]}}]\n\
             \x20   hooks: [{{hookName: createContainer, path: {hook}, args: [hook, made], env: [PATH=/bin:/usr/bin, MODE=fast]}}]\n\
             - name: broken\n  containerEdits:\n\
             \x20   hooks: [{{hookName: createContainer, path: {hook}, args: [hook, fail], env: [PATH=/bin:/usr/bin]}}]\n"
        ),
    );
    let script = "test -c /dev/camera && echo $CAMERA; cat /etc/camera; test -s /opt/driver && echo driver; \
                  (echo x >/dev/camera) 2>&1";
    let mut words = vec!["run", "--rm", "--pull", "never"];
    words.extend(camera.split(' '));
    let output = host.try_docker(&[&words[..], &["busybox:1", "sh", "-c", script]].concat());
    contains_all(
        &output.stdout,
        &["yes\nmade fast\ndriver\n", "not permitted"],
    );
    let broken = format!("--device {vendor}/camera=broken");
    refused(&host, &broken, "no camera");
}

#[test]
fn a_container_gets_the_address_and_environment_of_a_linked_container() {
    let host = host();
    let start = "run --detach --pull never";
    docker(
        &host,
        &format!("{start} --name db --expose 5432 --env PGDATA=/d busybox:1 sleep 1000"),
    );
    let addr = docker(&host, "inspect --format {{.NetworkSettings.IPAddress}} db");
    let addr = addr.trim();
    docker(
        &host,
        &format!("{start} --name web --link db:store busybox:1 sleep 1000"),
    );
    contains_all(
        &docker(&host, "exec web env"),
        &[
            &format!("STORE_PORT=tcp://{addr}:5432\n"),
            &format!("STORE_PORT_5432_TCP_ADDR={addr}\n"),
            "STORE_NAME=/web/store\n",
            "STORE_ENV_PGDATA=/d\n",
        ],
    );
    let links = docker(&host, "inspect --format {{.HostConfig.Links}} web");
    assert_eq!(links, "[/db:/web/store]\n");
    let names = "ps --no-trunc --filter name=db --format {{.Names}}";
    assert_eq!(docker(&host, names), "db,web/store\n");
    // Another container takes the address of `db`, so `db` restarts with a new one.
    docker(&host, "stop --time 0 db");
    docker(&host, &format!("{start} --name other busybox:1 sleep 1000"));
    let linked = "run --rm --pull never --name late --link db busybox:1 true";
    contains_all(
        &try_docker(&host, linked).stderr,
        &["Cannot link to a non running container: /db AS /late/db"],
    );
    docker(&host, "start db");
    let again = docker(&host, "inspect --format {{.NetworkSettings.IPAddress}} db");
    assert_ne!(again.trim(), addr);
    wait_for(
        "the link to have the new address",
        || try_docker(&host, "exec web nslookup store").stdout,
        |found| found.contains(again.trim()),
    );
    // In a user-defined network, the link's target can be created later.
    docker(&host, "network create back");
    docker(
        &host,
        &format!("{start} --name first --network back --link second:next busybox:1 sleep 1000"),
    );
    assert!(
        !try_docker(&host, "exec first nslookup next")
            .status
            .success()
    );
    docker(
        &host,
        &format!("{start} --name second --network back busybox:1 sleep 1000"),
    );
    wait_for(
        "the later container to be found",
        || try_docker(&host, "exec first nslookup next"),
        |found| found.status.success(),
    );
    docker(&host, "network connect --link second:other back web");
    docker(&host, "exec web nslookup other");
    refused(&host, "--link nobody", "could not get container for nobody");
}

#[test]
fn the_error_for_a_port_conflict_says_which_container_has_the_port() {
    let host = host();
    docker(
        &host,
        "run --detach --pull never --name front --publish 8080:80 busybox:1 sleep 1000",
    );
    refused(
        &host,
        "--publish 8080:81",
        "Bind for 0.0.0.0:8080 failed: port is already allocated: container front has it",
    );
    let mut listener = host
        .in_network("busybox")
        .args(["nc", "-l", "-p", "8081"])
        .spawn()
        .unwrap();
    // Wait until the host program listens, or the container could bind the port first.
    let sockets = || crate::build::run(host.in_network("ss").arg("-ltn")).stdout;
    wait_for("the program to listen", sockets, |text| {
        text.contains(":8081 ")
    });
    wait_for(
        "the program's port to be refused",
        || {
            try_docker(
                &host,
                "run --rm --pull never --publish 8081:81 busybox:1 true",
            )
        },
        |output| {
            output
                .stderr
                .contains("failed to bind host port 0.0.0.0:8081/tcp")
        },
    );
    listener.kill().unwrap();
    listener.wait().unwrap();
    docker(&host, "network create twice");
    let again = try_docker(&host, "network create twice");
    assert!(
        again
            .stderr
            .contains("network with name twice already exists"),
        "{again:?}"
    );
}

#[test]
fn a_tmpfs_is_mounted_with_the_requested_options() {
    let host = host();
    let line = "run --rm --ipc none --tmpfs /t:exec,uid=7,size=1%,noatime busybox:1 cat /.dockerenv /proc/mounts";
    let mounts = docker(&host, line);
    let tmpfs = mounts.lines().find(|line| line.contains(" /t ")).unwrap();
    contains_all(tmpfs, &["uid=7", "noatime", "nosuid"]);
    assert!(
        !tmpfs.contains("noexec") && !mounts.contains("/dev/shm"),
        "{mounts}"
    );
    docker(
        &host,
        "create --name data --volume programs:/bin busybox:1 true",
    );
    docker(
        &host,
        "run --rm --volume programs:/other busybox:1 ls /other/busybox",
    );
    docker(&host, "start --attach data");
}

#[test]
fn the_error_for_an_invalid_container_setting_identifies_the_field() {
    let host = host();
    for (option, value, message) in [
        ("--workdir", "rel", "(WorkingDir)"),
        ("--hostname", "a\nb", "(Hostname)"),
        ("--domainname", "a\nb", "(Domainname)"),
        ("--dns-option", "a\nb", "(HostConfig.DnsOptions)"),
        ("--tmpfs", "/t:bind", "invalid tmpfs option"),
        ("--mount", "type=bind,src=/no/such,dst=/x", "does not exist"),
    ] {
        let said = host.try_docker(&["create", option, value, "busybox:1", "true"]);
        contains_all(&said.stderr, &[message]);
    }
    assert_eq!(docker(&host, "ps --all --quiet"), "");
    let body = serde_json::json!({"Image": "busybox:1", "Cmd": ["nope"], "ExposedPorts": {"3000-3002": {}}});
    host.api("POST", "/containers/create?name=wrong", Some(&body));
    assert!(!try_docker(&host, "start wrong").status.success());
    assert_eq!(docker(&host, "ps --all --format {{.State}}"), "created\n");
}

#[test]
fn cp_can_write_to_the_volumes_of_a_container_that_has_never_started() {
    let host = host();
    let shared = host.path("shared");
    fs::create_dir(&shared).unwrap();
    docker(
        &host,
        &format!("volume create -o type=none -o o=bind -o device={shared} bound"),
    );
    docker(&host, "run --name maker busybox:1 mkdir -m 700 /own");
    docker(&host, "commit maker made");
    docker(
        &host,
        "create --name app -v bound:/data -v /own made busybox stat -c %a /own",
    );
    docker(&host, "cp /etc/passwd app:/data/");
    docker(&host, "cp /etc/passwd app:/own/");
    assert!(Path::new(&shared).join("passwd").exists());
    assert_eq!(docker(&host, "start --attach app"), "700\n");
}

#[test]
fn a_log_that_reaches_max_size_keeps_the_newest_output() {
    let host = host();
    docker(
        &host,
        "run --name app --log-opt max-size=1k --log-opt max-file=1 busybox:1 busybox seq 100",
    );
    assert_eq!(docker(&host, "logs --tail 1 app"), "100\n");
}
