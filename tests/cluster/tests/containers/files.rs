//! `docker cp`, `diff` and `commit`.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use cluster_tests::{
    Host,
    line::{contains_all, docker, docker_json, load_busybox, refused, try_docker},
    wait_for,
};

/// Starts a busybox container that runs `script` and then sleeps.
fn run(host: &Host, options: &str, script: &str) {
    let script = format!("{script}; touch /tmp/ready; exec sleep 1000");
    let mut words = vec!["run", "--pull", "never", "--detach"];
    words.extend(options.split_whitespace());
    words.extend(["busybox:1", "sh", "-c", &script]);
    host.docker(&words);
    let name = options
        .split_whitespace()
        .skip_while(|word| *word != "--name")
        .nth(1);
    let ready = format!("exec {} ls /tmp/ready", name.unwrap());
    wait_for(
        "the script",
        || try_docker(host, &ready),
        |output| output.status.success(),
    );
}

#[test]
fn cp_copies_files_in_both_directions() {
    let host = Host::local();
    load_busybox(&host);
    run(
        &host,
        "--name one --volume data:/data --tmpfs /tmp",
        "mkdir -p /a/b; echo text >/a/b/file; ln -s /a/b /link; ln -s /etc/passwd /a/out; echo kept >/data/in",
    );
    let out = host.path("out");
    for (what, wanted) in [
        ("/a/b/file", "text\n"),
        ("/link/file", "text\n"),
        ("/data/in", "kept\n"),
    ] {
        docker(&host, &format!("cp one:{what} {out}"));
        assert_eq!(fs::read_to_string(&out).unwrap(), wanted, "{what}");
    }
    // A symlink is copied as a link unless `--follow-link` is given.
    let (link, tree) = (host.path("link"), host.path("tree"));
    docker(&host, &format!("cp one:/link {link}"));
    assert_eq!(fs::read_link(&link).unwrap(), Path::new("/a/b"));
    docker(&host, &format!("cp --follow-link one:/link {tree}"));
    assert_eq!(
        fs::read_to_string(format!("{tree}/file")).unwrap(),
        "text\n"
    );

    let script = format!("{tree}/script");
    fs::write(&script, "echo copied").unwrap();
    fs::set_permissions(&script, PermissionsExt::from_mode(0o751)).unwrap();
    docker(&host, &format!("cp {tree}/. one:/link/"));
    docker(&host, &format!("cp {script} one:/data/new"));
    assert_eq!(docker(&host, "exec one /bin/sh /a/b/script"), "copied\n");
    assert_eq!(docker(&host, "exec one stat -c %a /data/new"), "751\n");

    refused(
        &try_docker(&host, &format!("cp one:/none {out}")),
        "Could not find the file /none in container one",
    );
    refused(
        &try_docker(&host, &format!("cp {out} one:/none/there")),
        "Could not find the file /none in container one",
    );
    refused(
        &try_docker(&host, &format!("cp {tree} one:/a/b/file")),
        "cannot copy directory",
    );
    refused(
        &try_docker(&host, &format!("cp nobody:/a {out}")),
        "No such container: nobody",
    );

    // A mounted file cannot be replaced.
    let hosts = docker(&host, "exec one cat /etc/hosts");
    refused(
        &try_docker(&host, &format!("cp {script} one:/etc/hosts")),
        "busy",
    );
    assert_eq!(docker(&host, "exec one cat /etc/hosts"), hosts);

    // Copying works with a stopped container, including its volumes.
    docker(&host, "kill one");
    docker(&host, &format!("cp {script} one:/data/late"));
    docker(&host, &format!("cp {script} one:/late"));
    docker(&host, &format!("cp one:/data/new {out}"));
    assert_eq!(fs::read_to_string(&out).unwrap(), "echo copied");
    docker(&host, "start one");
    assert_eq!(
        docker(&host, "exec one cat /late /data/late"),
        "echo copiedecho copied"
    );

    // It also works with a container that has never started.
    docker(
        &host,
        "create --name first --volume data:/not/there busybox:1 cat /early /not/there/early",
    );
    docker(&host, &format!("cp {script} first:/early"));
    docker(&host, &format!("cp {script} first:/not/there/early"));
    assert_eq!(
        docker(&host, "start --attach first"),
        "echo copiedecho copied"
    );
}

#[test]
fn cp_cannot_write_to_read_only_paths() {
    let host = Host::local();
    load_busybox(&host);
    run(
        &host,
        "--name fixed --read-only --tmpfs /tmp --volume data:/data --volume data:/shown:ro",
        ":",
    );
    let file = host.path("file");
    fs::write(&file, "x").unwrap();
    for _ in 0..2 {
        refused(
            &try_docker(&host, &format!("cp {file} fixed:/")),
            "container rootfs is marked read-only",
        );
        refused(
            &try_docker(&host, &format!("cp {file} fixed:/shown")),
            "mounted volume is marked read-only",
        );
        docker(&host, &format!("cp {file} fixed:/data"));
        docker(&host, "kill fixed");
        docker(&host, "start fixed");
    }
}

#[test]
fn committing_a_container_creates_an_image_with_its_changes() {
    let host = Host::local();
    load_busybox(&host);
    run(
        &host,
        "--name one --env A=1 --label l=m --volume data:/data --tmpfs /tmp --workdir /work",
        "echo new >/added; mkdir -p /gone/x /d; rm -r /gone; echo hidden >/data/x; echo y >>/etc/passwd",
    );
    let changes = docker(&host, "diff one");
    contains_all(
        &changes,
        &["A /added\n", "A /d\n", "C /etc\nC /etc/passwd\n"],
    );
    assert!(
        !changes.contains("gone") && !changes.contains("hosts"),
        "{changes}"
    );

    let exported = host.path("exported.tar");
    docker(&host, &format!("export --output {exported} one"));
    docker(&host, &format!("import {exported} flat:1"));
    let listed = docker(
        &host,
        "run --pull never --rm flat:1 /bin/ls /added /data /proc/self/status",
    );
    assert_eq!(listed, "/added\n/proc/self/status\n\n/data:\n");

    let id = host.docker(&[
        "commit",
        "--author=me",
        "--message=by hand",
        "--change=ENV B=2",
        "--change=CMD cat /added; echo $A $B $PWD; ls /d",
        "one",
        "team/made:1",
    ]);
    assert_eq!(
        docker(&host, "run --pull never --rm team/made:1"),
        "new\n1 2 /work\n"
    );
    let image = &docker_json(&host, "image inspect team/made:1")[0];
    assert_eq!(
        (&image["Id"], &image["Author"]),
        (&id.trim().into(), &"me".into())
    );
    assert_eq!(image["Config"]["Labels"]["l"], "m");
    let parent = &docker_json(&host, "image inspect busybox:1")[0]["RootFS"]["Layers"];
    let layers = image["RootFS"]["Layers"].as_array().unwrap();
    assert_eq!(&layers[..layers.len() - 1], &parent.as_array().unwrap()[..]);
    contains_all(&docker(&host, "history team/made:1"), &["by hand"]);
    assert_eq!(
        docker(&host, "inspect --format {{.State.Status}} one"),
        "running\n"
    );

    // Deleted files stay deleted in derived images.
    docker(
        &host,
        "run --pull never --name two team/made:1 rm -r /added /d",
    );
    contains_all(&docker(&host, "diff two"), &["D /added\n", "D /d\n"]);
    docker(&host, "commit two made:2");
    let listed = try_docker(&host, "run --pull never --rm made:2 ls /added /d");
    assert!(listed.stdout.is_empty(), "{listed:?}");
    refused(
        &try_docker(&host, "commit --change NONSENSE two"),
        "not a valid change command",
    );
}

#[test]
fn the_stats_command_shows_the_resource_usage_of_a_container() {
    let host = Host::local();
    load_busybox(&host);
    run(
        &host,
        "--name busy --memory 64m --tmpfs /tmp",
        "while :; do :; done & ping -c 1 127.0.0.1",
    );
    let line = "stats --no-stream --format {{json .}} busy";
    let stats = docker_json(&host, line);
    assert_eq!(stats["Name"], "busy");
    assert!(
        stats["MemUsage"].as_str().unwrap().ends_with("/ 64MiB"),
        "{stats}"
    );
    let is_busy = |stats: &serde_json::Value| {
        let share = stats["CPUPerc"].as_str().unwrap().trim_end_matches('%');
        stats["PIDs"] == "2" && share.parse::<f64>().unwrap() > 1.0
    };
    if !is_busy(&stats) {
        wait_for("CPU usage", || docker_json(&host, line), is_busy);
    }
    docker(&host, "kill busy");
    let stats = docker_json(&host, line);
    assert_eq!(
        (&stats["PIDs"], &stats["MemPerc"]),
        (&"0".into(), &"0.00%".into())
    );
}
