//! `--userns-remap`: the root of a container is not the host's root.

use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
};

use cluster_tests::{
    Host,
    line::{contains_all, create, load_busybox, shoal, try_shoal},
};

use crate::volumes::storage_drivers::{list, script, use_layers};

fn remapped() -> Host {
    let host = Host::new().unwrap();
    host.with_args(&["--userns-remap", "default"]).into_local()
}

/// Returns the host ID of a running container's root.
fn host_root(host: &Host, container: &str) -> u32 {
    let map = shoal(host, &format!("exec {container} cat /proc/self/uid_map"));
    let root = map.split_whitespace().nth(1).unwrap().parse().unwrap();
    assert_ne!(root, 0, "{map}");
    root
}

#[test]
fn userns_remap_does_not_change_who_owns_the_files_in_images_and_volumes() {
    let host = remapped();
    contains_all(
        &shoal(&host, "info --format {{.SecurityOptions}}"),
        &["name=userns"],
    );
    use_layers(&host);
    // The same image and volume, in the host's user namespace.
    let run = "run --rm --userns host --privileged -v data:/data committed";
    let seen = script(
        &host,
        run,
        "echo $(cat /proc/self/uid_map); stat -c %u /app/runs /data/seed",
    );
    assert_eq!(seen, "0 0 4294967295\n7\n33\n");

    // Later containers start in sandboxes.
    for _ in 0..3 {
        let run =
            "run --rm --init -v empty:/data:ro --sysctl kernel.shmmax=5000 --tmpfs /t:uid=33 app";
        let check =
            "touch /new /dev/shm/new; echo >>/etc/hosts; cat /proc/sys/kernel/shmmax >/dev/stdout
            stat -c %u / /dev /t /data/seed; test $(awk '{print $2}' /proc/self/uid_map) != 0";
        assert_eq!(script(&host, run, check), "5000\n0\n0\n33\n33\n");
    }
    for (flags, message) in [
        ("--privileged", "run the container with --userns=host"),
        ("--user 4000000", "outside the container's user namespace"),
    ] {
        let output = try_shoal(&host, &format!("run --rm {flags} app true"));
        contains_all(&output.refusal(flags), &[message]);
    }
}

#[test]
fn a_container_in_a_user_namespace_has_no_privileges_on_the_host() {
    let mut host = remapped();
    load_busybox(&host);
    let (private, created) = (host.path("private"), host.path("created"));
    fs::create_dir(&private).unwrap();
    let mounts = format!(
        "-v {private}:/bind -v {created}:/created -v data:/data --mount \
        type=volume,target=/device,volume-opt=type=none,volume-opt=o=bind,volume-opt=device={private},volume-nocopy"
    );
    shoal(
        &host,
        &format!("run --detach --name one {mounts} busybox:1 sleep 1000"),
    );
    let root = host_root(&host, "one");
    let pid = shoal(&host, "inspect --format {{.State.Pid}} one");
    assert_eq!(
        fs::metadata(format!("/proc/{}", pid.trim())).unwrap().uid(),
        root
    );
    for target in ["/bind", "/device"] {
        let output = try_shoal(&host, &format!("exec one touch {target}/file"));
        contains_all(&output.refusal("touch"), &["Permission denied"]);
    }
    script(&host, "exec one", "touch /created/file; echo >/dev/stderr");
    assert_eq!(fs::metadata(format!("{created}/file")).unwrap().uid(), root);
    assert_eq!(
        script(&host, "exec --tty --user www one", "stat -c %u:%g $(tty)").trim(),
        "33:5"
    );

    // Capabilities apply to the container's network, also from a container that joins it.
    script(
        &host,
        "run --rm --cap-add NET_ADMIN --network container:one busybox:1",
        "ip link set lo mtu 1400",
    );
    assert_eq!(shoal(&host, "exec one cat /sys/class/net/lo/mtu"), "1400\n");
    let line = "run --rm --cap-add NET_ADMIN --network host busybox:1 ip link set lo mtu 1400";
    contains_all(
        &try_shoal(&host, line).refusal(line),
        &["Operation not permitted"],
    );

    // Archives have the container's IDs.
    let (file, archive) = (host.path("file"), host.path("export.tar"));
    fs::write(&file, "").unwrap();
    chown(&file, Some(7), Some(8)).unwrap();
    for target in ["/file", "/data/file", "/created/running"] {
        shoal(&host, &format!("cp --archive {file} one:{target}"));
        assert_eq!(
            shoal(&host, &format!("exec one stat -c %u:%g {target}")),
            "7:8\n"
        );
    }
    shoal(&host, &format!("export --output {archive} one"));
    let listed = list(&archive);
    assert!(
        listed.contains(" 7/8 ") && !listed.contains(&root.to_string()),
        "{listed}"
    );

    // A new supervisor also runs commands in the user namespace.
    let supervisor = host.supervisor_pid();
    host.kill_daemon();
    cluster_tests::send(supervisor, nix::sys::signal::Signal::SIGKILL);
    host.start();
    assert_eq!(host_root(&host, "one"), root);

    shoal(&host, "kill one");
    shoal(&host, "wait one");
    shoal(&host, &format!("cp --archive {file} one:/created/stopped"));
    assert_eq!(
        fs::metadata(format!("{created}/stopped")).unwrap().uid(),
        root + 7
    );
}

#[test]
fn a_task_with_a_remapped_uid_can_read_its_secrets() {
    let host = remapped();
    load_busybox(&host);
    let file = host.path("password");
    fs::write(&file, "sesame\n").unwrap();
    shoal(&host, &format!("secret create password {file}"));
    let options = "--name app --user www --secret source=password,uid=33,gid=33,mode=0400";
    create(&host, options, "sleep 1000 & wait");
    let container = shoal(&host, "ps --quiet");
    let root = host_root(&host, container.trim());
    let pid = host.wait_running("app", 1)[0];
    assert_eq!(
        fs::metadata(format!("/proc/{pid}")).unwrap().uid(),
        root + 33
    );
    let read = format!("exec {} cat /run/secrets/password", container.trim());
    assert_eq!(shoal(&host, &read), "sesame\n");
}
