//! The API returns specs unchanged, and submitting them again has no effect. Also tests image
//! mounts.

use std::fs;

use cluster_tests::{Host, busybox_tar, wait_for};
use serde_json::{Value, json};

fn host() -> Host {
    let host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    host
}

fn service(host: &Host, name: &str) -> Value {
    host.api("GET", &format!("/services/{name}"), None)
}

#[track_caller]
fn running(host: &Host, name: &str) -> String {
    let tasks = wait_for(
        "a task to run",
        || host.tasks(name),
        |tasks| {
            tasks
                .iter()
                .any(|task| task["Status"]["State"] == "running")
        },
    );
    assert_eq!(tasks.len(), 1, "{tasks:?}");
    tasks[0]["ID"].as_str().unwrap().to_owned()
}

#[test]
fn resubmitting_an_unchanged_service_spec_does_not_restart_its_tasks() {
    let host = host();
    host.shoal(&["network", "create", "-d", "overlay", "front"]);
    let network = host.api("GET", "/networks/front", None)["Id"].clone();
    let sent = json!({
        "Name": "odd",
        "Labels": {},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": "busybox", "Command": ["sleep", "1000"], "Env": ["SLOT={{.Task.Slot}}"], "StopGracePeriod": 0,
                "Privileges": {"CredentialSpec": null, "SELinuxContext": null, "NoNewPrivileges": false},
                "Mounts": [{"Type": "tmpfs", "Target": "/t", "TmpfsOptions": {}}],
            },
            "Resources": {"Limits": {}},
            "RestartPolicy": {"Condition": "any", "MaxAttempts": 0, "Window": 0},
            "Networks": [{"Target": network, "DriverOpts": {"color": "blue"}}],
            "ForceUpdate": 0,
        },
        "Mode": {"Replicated": {"Replicas": 1}},
    });
    let made = host.api("POST", "/services/create", Some(&sent));
    let warning = format!(
        "the option color of network {} has no effect",
        network.as_str().unwrap()
    );
    assert_eq!(made["Warnings"], json!([warning]));
    let first = running(&host, "odd");

    let read = service(&host, "odd");
    let mut spec = read["Spec"].clone();
    // Docker adds these defaults too.
    let task = spec["TaskTemplate"].as_object_mut().unwrap();
    assert_eq!(task.remove("Runtime"), Some("container".into()));
    assert_eq!(task.remove("Placement"), Some(json!({})));
    let container = task["ContainerSpec"].as_object_mut().unwrap();
    assert_eq!(container.remove("Isolation"), Some("default".into()));
    assert_eq!(spec, sent);

    let version = read["Version"]["Index"].clone();
    let path = format!("/services/odd/update?version={version}");
    host.api("POST", &path, Some(&read["Spec"]));
    assert_eq!(service(&host, "odd")["Spec"], read["Spec"]);
    // Once this service runs, the manager has also processed the update.
    host.shoal(&[
        "service", "create", "-d", "--name", "later", "busybox", "sleep", "1000",
    ]);
    running(&host, "later");
    assert_eq!(running(&host, "odd"), first);
}

#[test]
fn a_container_can_mount_another_image_read_only() {
    let host = host();
    let make = "mkdir -p /site/a && echo hello >/site/a/file && ln -s /etc /site/out";
    host.shoal(&["run", "--name", "maker", "busybox", "sh", "-c", make]);
    host.shoal(&["commit", "maker", "site:1"]);
    host.shoal(&["rm", "maker"]);
    let run = |mount: &str, line: &str| {
        host.try_shoal(&["run", "--rm", "--mount", mount, "busybox", "sh", "-c", line])
    };
    for (mount, path) in [
        ("type=image,source=site:1,target=/x", "/x/site/a/file"),
        (
            "type=image,source=site:1,target=/x,image-subpath=site/a",
            "/x/file",
        ),
        (
            "type=image,source=site:1,target=/x,image-subpath=site/a/file",
            "/x",
        ),
    ] {
        let said = run(mount, &format!("cat {path}; echo no >{path}"));
        assert_eq!(said.stdout, "hello\n", "{mount}: {said:?}");
        assert!(
            said.stderr.contains("Read-only file system"),
            "{mount}: {said:?}"
        );
    }
    // The kernel cannot create a read-only overlay from a single layer.
    let said = run(
        "type=image,source=busybox,target=/x",
        "ls /x/bin/busybox; touch /x/new",
    );
    assert_eq!(said.stdout, "/x/bin/busybox\n", "{said:?}");
    assert!(said.stderr.contains("Read-only file system"), "{said:?}");
    for (mount, why) in [
        (
            "type=image,source=nowhere,target=/x",
            "No such image: nowhere",
        ),
        (
            "type=image,source=site:1,target=/x,image-subpath=../a",
            "must be a relative path within the image",
        ),
        (
            "type=image,source=site:1,target=/x,image-subpath=none",
            "find none in the image",
        ),
    ] {
        let refused = run(mount, "true");
        assert!(refused.stderr.contains(why), "{mount}: {refused:?}");
    }

    let file = host.dir().join("stack.yml");
    let stack = "services: {web: {image: busybox, command: sh -c 'cat /static/a/file; sleep 1000', \
                 volumes: [{type: image, source: 'site:1', target: /static, image: {subpath: site}}]}}";
    fs::write(&file, stack).unwrap();
    host.shoal(&[
        "stack",
        "deploy",
        "--resolve-image=never",
        "-c",
        file.to_str().unwrap(),
        "x",
    ]);
    let log = || host.shoal(&["service", "logs", "--raw", "x_web"]);
    wait_for("the file", log, |log| log == "hello\n");
    let refused = host.try_shoal(&["rmi", "site:1"]);
    assert!(
        refused.stderr.contains("is using its referenced image"),
        "{refused:?}"
    );
}

#[test]
fn overlay_networks_keep_their_ipam_options_and_requested_vxlan_id() {
    let host = host();
    for (name, options) in [
        ("unsaid", Value::Null),
        ("empty", json!({})),
        ("some", json!({"color": "blue"})),
    ] {
        let ipam = json!({"Driver": "default", "Options": options});
        let network = json!({"Name": name, "Driver": "overlay", "IPAM": ipam});
        host.api("POST", "/networks/create", Some(&network));
        let shown = host.api("GET", &format!("/networks/{name}"), None);
        assert_eq!(shown["IPAM"]["Options"], options, "{shown}");
    }
    let option = "com.docker.network.driver.overlay.vxlanid_list";
    let create = |name: &str, id: &str| {
        let flag = format!("{option}={id}");
        host.try_docker(&["network", "create", "-d", "overlay", "-o", &flag, name])
    };
    let made = create("numbered", "257");
    assert_eq!((made.status.success(), made.stderr.as_str()), (true, ""));
    let shown = host.api("GET", "/networks/numbered", None);
    assert_eq!(shown["Options"][option], "257", "{shown}");
    for (id, expected) in [
        ("257", "is already used by numbered"),
        ("x", "invalid vxlan id"),
    ] {
        let said = create("other", id).refusal("network create");
        assert!(said.contains(expected), "{said}");
    }
}
