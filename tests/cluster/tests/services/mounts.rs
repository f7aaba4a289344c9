//! Secrets, configs and volumes of services.

use std::{fs, path::Path};

use cluster_tests::{Host, docker_archive, wait_for};

/// A host with busybox, whose image has `/bin` and `/etc/passwd`.
fn host() -> Host {
    let host = Host::local();
    let archive = docker_archive(host.dir(), "busybox:test").unwrap();
    host.shoal(&["load", "--quiet", "--input", archive.to_str().unwrap()]);
    host.warm_up();
    host
}

/// Creates a secret or config that contains `data`.
fn make(host: &Host, kind: &str, name: &str, data: &str) {
    let path = host.path(&format!("{name}.data"));
    fs::write(&path, data).unwrap();
    host.shoal(&[kind, "create", name, &path]);
}

/// A service of one task that runs until it is stopped.
fn create(host: &Host, name: &str, extra: &[&str]) {
    let script = "trap exit TERM; while :; do sleep 1 & wait $!; done";
    let mut args = vec!["service", "create", "--quiet", "--detach", "--name", name];
    args.extend(["--restart-delay", "0s", "--stop-grace-period", "2s"]);
    args.extend(extra);
    args.extend(["busybox:test", "/bin/sh", "-c", script]);
    host.shoal(&args);
}

/// Runs a script in a container's mount and PID namespaces.
fn inside(host: &Host, pid: u32, script: &str) -> cluster_tests::Output {
    // The caller's `PATH` need not name the container's directories.
    let (pid, script) = (pid.to_string(), &format!("PATH=/bin; {script}"));
    let output = host
        .in_network("nsenter")
        .args(["--target", &pid, "--mount", "--", "/bin/sh", "-c", script])
        .output()
        .unwrap();
    cluster_tests::Output {
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

fn replaced(host: &Host, service: &str, old: u32) -> u32 {
    wait_for(
        "the task to be replaced",
        || host.task_pids(service),
        |pids| pids.len() == 1 && pids[0] != old,
    )[0]
}

fn remove(host: &Host, service: &str) {
    host.shoal(&["service", "rm", service]);
    wait_for(
        "the containers to be gone",
        || host.shoal(&["ps", "--all", "--quiet"]),
        String::is_empty,
    );
}

/// Returns the files below `directory` that contain `needle`.
fn contains(directory: &Path, needle: &[u8]) -> Vec<String> {
    let mut found = Vec::new();
    let mut open = vec![directory.to_path_buf()];
    while let Some(directory) = open.pop() {
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let kind = entry.file_type().unwrap();
            if kind.is_dir() {
                open.push(entry.path());
            } else if kind.is_file() {
                let bytes = fs::read(entry.path()).unwrap_or_default();
                if bytes.windows(needle.len()).any(|window| window == needle) {
                    found.push(entry.path().display().to_string());
                }
            }
        }
    }
    found
}

#[test]
fn secrets_and_configs_are_visible_only_in_their_container() {
    let mut host = host();
    let before = host.inventory();
    make(&host, "secret", "key", "marked-one-secret");
    fs::remove_file(host.path("key.data")).unwrap();
    make(&host, "config", "app", "colour=blue\n");
    let page = host.path("page.data");
    let template = "{{ .Service.Name }} {{ env \"MODE\" }} {{ secret \"/etc/deep/key\" }}\n";
    fs::write(&page, template).unwrap();
    let create_page = ["config", "create", "--template-driver", "golang", "page"];
    host.docker(&[&create_page[..], &[&page]].concat());
    create(
        &host,
        "files",
        &[
            "--secret",
            "key",
            "--secret",
            "source=key,target=/etc/deep/key,uid=33,gid=34,mode=0440",
            "--config",
            "source=app,target=/etc/app.conf,mode=0555",
            "--config",
            "app",
            "--env",
            "MODE=fast",
            "--config",
            "source=page,target=/etc/page",
        ],
    );
    let pid = host.wait_running("files", 1)[0];
    assert_eq!(
        inside(&host, pid, "cat /etc/page").stdout,
        "files fast marked-one-secret\n"
    );
    let seen = inside(
        &host,
        pid,
        "cat /run/secrets/key; echo; stat -c '%u:%g %a' /run/secrets/key /etc/deep/key /etc/app.conf /app; \
         cat /etc/app.conf; grep -c ' /run/secrets/key tmpfs ro' /proc/1/mounts",
    )
    .success("look at the files");
    assert_eq!(
        seen,
        "marked-one-secret\n0:0 444\n33:34 440\n0:0 555\n0:0 444\ncolour=blue\n1\n"
    );
    inside(&host, pid, "echo x > /run/secrets/key").refusal("write to a secret");

    // The secret appears in no host file and in no `inspect` output.
    assert_eq!(contains(host.dir(), b"marked-one"), [""; 0]);
    let container = host.shoal(&["ps", "--quiet"]);
    let told = [
        host.docker(&["inspect", container.trim()]),
        host.docker(&["service", "inspect", "files"]),
        host.docker(&["secret", "inspect", "key"]),
        host.log(),
    ];
    assert!(!told.iter().any(|text| text.contains("marked-one")));

    // The secret and its task survive a daemon crash.
    host.kill_daemon();
    assert_eq!(
        inside(&host, pid, "cat /run/secrets/key").stdout,
        "marked-one-secret"
    );
    host.start();
    assert_eq!(host.wait_running("files", 1), [pid]);

    // Rotate the secret.
    make(&host, "secret", "key2", "marked-two");
    host.docker(&[
        "service",
        "update",
        "--quiet",
        "--detach",
        "--config-rm",
        "page",
        "--secret-rm",
        "key",
        "--secret-add",
        "source=key2,target=key",
        "files",
    ]);
    let pid = replaced(&host, "files", pid);
    assert_eq!(
        inside(&host, pid, "cat /run/secrets/key; ls /etc/deep/key").stdout,
        "marked-two"
    );
    make(&host, "config", "app2", "colour=red\n");
    let rotated = [
        "--config-rm",
        "app",
        "--config-add",
        "source=app2,target=/etc/app.conf",
    ];
    host.docker(
        &[
            &["service", "update", "--quiet", "--detach"],
            &rotated[..],
            &["files"],
        ]
        .concat(),
    );
    let pid = replaced(&host, "files", pid);
    assert_eq!(
        inside(
            &host,
            pid,
            "cat /etc/app.conf; cat /run/secrets/key; ls /app"
        )
        .stdout,
        "colour=red\nmarked-two"
    );
    host.shoal(&["secret", "rm", "key"]);
    let used = host
        .try_docker(&["secret", "rm", "key2"])
        .refusal("remove a secret in use");
    assert!(used.contains("in use"), "{used}");

    remove(&host, "files");
    host.shoal(&["secret", "rm", "key2"]);
    host.shoal(&["config", "rm", "app", "app2", "page"]);
    host.wait_clean(&before);
}

#[test]
fn a_named_volume_keeps_its_data_when_its_task_is_replaced() {
    let mut host = host();
    let before = host.inventory();
    create(
        &host,
        "db",
        &[
            "--mount",
            "type=volume,source=data-{{.Task.Slot}},target=/etc/app,volume-label=tier=db",
            "--mount",
            "type=volume,source=tools,target=/bin,readonly",
            "--mount",
            "type=volume,source=bare,target=/root/sub,volume-nocopy",
            "--mount",
            "type=volume,target=/anonymous",
            "--mount",
            "type=tmpfs,target=/scratch,tmpfs-size=64k",
        ],
    );
    let pid = host.wait_running("db", 1)[0];
    // The volume at `/bin` was populated from the image before it was mounted read-only.
    let refused = inside(&host, pid, "touch /bin/x").refusal("write to a read-only volume");
    assert!(refused.contains("Read-only file system"), "{refused}");
    inside(
        &host,
        pid,
        "echo kept > /etc/app/file && echo gone > /anonymous/file && touch /scratch/file",
    )
    .success("write to volumes");

    let names = host.docker(&["volume", "ls", "--quiet"]);
    let anonymous: Vec<&str> = names.lines().filter(|name| name.len() == 64).collect();
    assert_eq!(anonymous.len(), 1, "{names}");
    for name in ["data-1", "tools", "bare"] {
        assert!(names.lines().any(|line| line == name), "{names}");
    }
    let inspected = host.docker(&[
        "volume",
        "inspect",
        "--format",
        "{{.Driver}} {{.Labels}}",
        "data-1",
    ]);
    assert_eq!(inspected, "local map[tier:db]\n");
    let container = host.shoal(&["ps", "--quiet"]);
    let mounts = host.docker(&[
        "inspect",
        "--format",
        "{{range .Mounts}}{{.Type}} {{.Name}} {{.Destination}} {{.RW}};{{end}}",
        container.trim(),
    ]);
    assert!(mounts.contains("volume data-1 /etc/app true;"), "{mounts}");
    assert!(mounts.contains("volume tools /bin false;"), "{mounts}");
    let used = host
        .try_docker(&["volume", "rm", "data-1"])
        .refusal("remove a volume in use");
    assert!(
        used.contains("remove data-1: volume is in use - ["),
        "{used}"
    );

    host.kill_daemon();
    host.start();
    assert_eq!(host.wait_running("db", 1), [pid]);
    host.docker(&["service", "update", "--quiet", "--detach", "--force", "db"]);
    let pid = replaced(&host, "db", pid);
    let seen = inside(&host, pid, "cat /etc/app/file; ls /anonymous /scratch").stdout;
    assert_eq!(seen, "kept\n/anonymous:\n\n/scratch:\n");

    remove(&host, "db");
    let left = wait_for(
        "the anonymous volumes to be removed",
        || host.docker(&["volume", "ls", "--quiet"]),
        |names| names.lines().all(|name| name.len() != 64),
    );
    assert_eq!(left, "bare\ndata-1\ntools\n");
    host.docker(&["volume", "rm", "data-1", "tools", "bare"]);
    let gone = host
        .try_docker(&["volume", "inspect", "data-1"])
        .refusal("look for a volume");
    assert!(gone.contains("get data-1: no such volume"), "{gone}");
    let volumes = Path::new(&host.data_root()).join("volumes");
    let files: Vec<_> = fs::read_dir(volumes)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| !name.starts_with('.'))
        .collect();
    assert!(files.is_empty(), "{files:?}");
    host.wait_clean(&before);
}

#[test]
fn a_bind_mount_with_a_missing_source_is_rejected() {
    let host = host();
    create(
        &host,
        "bound",
        &["--mount", "type=bind,source=/nowhere/at/all,target=/data"],
    );
    let error = wait_for(
        "the reason",
        || {
            host.shoal(&[
                "service",
                "ps",
                "--no-trunc",
                "--format",
                "{{.CurrentState}} {{.Error}}",
                "bound",
            ])
        },
        |text| text.contains("Rejected"),
    );
    assert!(
        error.contains("bind source path does not exist: /nowhere/at/all"),
        "{error}"
    );
}

/// Lists the mounts below a host's volume directory.
fn mounted(host: &Host) -> Vec<String> {
    let volumes = format!("{}/volumes/", host.data_root());
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let targets = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let below = targets.filter_map(|target| target.strip_prefix(&volumes));
    let mut names: Vec<String> = below.map(str::to_owned).collect();
    names.sort();
    names
}

#[test]
fn a_volume_is_mounted_only_while_a_container_uses_it() {
    let mut host = host();
    let before = host.inventory();
    let shared = host.dir().join("shared");
    fs::create_dir(&shared).unwrap();
    fs::write(shared.join("theirs"), "kept").unwrap();
    let device = format!("device={}", shared.display());
    let bind = [
        "--opt",
        "type=none",
        "--opt",
        "o=bind",
        "--opt",
        &device,
        "shared",
    ];
    host.shoal(&[&["volume", "create"], &bind[..]].concat());
    let inspect = [
        "volume",
        "inspect",
        "--format",
        "{{json .Options}}",
        "shared",
    ];
    assert_eq!(
        host.docker(&inspect),
        format!("{{\"device\":{shared:?},\"o\":\"bind\",\"type\":\"none\"}}\n")
    );
    let refused = host
        .try_docker(&["volume", "create", "--opt", "type=nfs", "bad"])
        .refusal("make a volume without a device");
    assert!(
        refused.contains("create bad: missing required option: \"device\""),
        "{refused}"
    );
    assert_eq!(mounted(&host), [""; 0], "an unused volume is mounted");

    let scratch = "volume-opt=type=tmpfs,volume-opt=device=tmpfs,volume-opt=o=size=64k";
    let mounts = [
        "--mount".to_owned(),
        "type=volume,source=shared,target=/shared".to_owned(),
        "--mount".to_owned(),
        format!("type=volume,source=scratch,target=/scratch,{scratch}"),
        "--mount".to_owned(),
        format!("type=volume,target=/own,{scratch}"),
    ];
    let mounts: Vec<&str> = mounts.iter().map(String::as_str).collect();
    create(&host, "one", &mounts);
    let one = host.wait_running("one", 1)[0];
    inside(
        &host,
        one,
        "echo 1 > /shared/ours && echo 1 > /scratch/x && echo 1 > /own/x",
    )
    .success("write to volumes");
    assert_eq!(fs::read_to_string(shared.join("ours")).unwrap(), "1\n");
    let fill = "head -c 100000 /dev/zero > /scratch/big";
    inside(&host, one, fill).refusal("write more than the volume holds");

    // A restarted daemon reuses the existing mounts.
    host.kill_daemon();
    host.start();
    create(&host, "two", &mounts[..4]);
    let two = host.wait_running("two", 1)[0];
    assert_eq!(
        inside(&host, two, "cat /scratch/x /shared/theirs").stdout,
        "1\nkept"
    );
    let both = mounted(&host);
    assert_eq!(both.len(), 3, "{both:?}");
    host.shoal(&["service", "rm", "one"]);
    let left = wait_for(
        "the anonymous volume's removal",
        || mounted(&host),
        |left| left.len() < 3,
    );
    assert_eq!(left, ["scratch/_data", "shared/_data"]);
    remove(&host, "two");
    wait_for("all to be unmounted", || mounted(&host), Vec::is_empty);
    host.docker(&["volume", "rm", "shared", "scratch"]);
    assert_eq!(fs::read_to_string(shared.join("theirs")).unwrap(), "kept");
    host.wait_clean(&before);

    let nowhere = "volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/nowhere/at/all";
    let nowhere = format!("type=volume,source=nowhere,target=/data,{nowhere}");
    create(&host, "nowhere", &["--mount", &nowhere]);
    let error = wait_for(
        "the reason",
        || {
            host.shoal(&[
                "service",
                "ps",
                "--no-trunc",
                "--format",
                "{{.Error}}",
                "nowhere",
            ])
        },
        |text| text.contains("mount"),
    );
    assert!(
        error
            .contains("error while mounting volume 'nowhere': mount /nowhere/at/all: No such file"),
        "{error}"
    );

    // A purge unmounts a bind volume without deleting its files.
    host.shoal(&[&["volume", "create"], &bind[..]].concat());
    create(&host, "last", &mounts[..2]);
    host.wait_running("last", 1);
    assert_eq!(mounted(&host), ["shared/_data"]);
    host.purge().unwrap();
    assert_eq!(mounted(&host), [""; 0]);
    assert_eq!(fs::read_to_string(shared.join("theirs")).unwrap(), "kept");
}

#[test]
fn the_cli_can_manage_local_volumes() {
    let host = Host::local();
    assert_eq!(
        host.shoal(&["volume", "create", "--label", "a=b", "data"]),
        "data\n"
    );
    assert_eq!(host.docker(&["volume", "create", "data"]), "data\n");
    let unnamed = host.docker(&["volume", "create"]);
    assert_eq!(unnamed.trim().len(), 64);
    assert_eq!(
        host.shoal(&["volume", "ls", "--filter", "label=a=b"]),
        "DRIVER    VOLUME NAME\nlocal     data\n"
    );
    let bad = host
        .try_docker(&["volume", "create", "a/b"])
        .refusal("a path as a name");
    assert!(
        bad.contains("includes invalid characters for a local volume name"),
        "{bad}"
    );
    let pruned = host.shoal(&["volume", "prune", "--force"]);
    assert!(
        pruned.contains(unnamed.trim()) && !pruned.contains("data"),
        "{pruned}"
    );
    let pruned = host.docker(&["volume", "prune", "--force", "--all"]);
    assert!(
        pruned.contains("data") && pruned.contains("Total reclaimed space: 0B"),
        "{pruned}"
    );
    let gone = host
        .try_shoal(&["volume", "rm", "data"])
        .refusal("remove what is gone");
    assert!(gone.contains("get data: no such volume"), "{gone}");
    assert_eq!(
        host.try_shoal(&["volume", "rm", "--force", "data"])
            .success("force"),
        "data\n"
    );
}
