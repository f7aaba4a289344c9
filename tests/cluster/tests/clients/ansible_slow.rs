//! Ansible's `community.docker` collection against a real daemon.

use cluster_tests::{Host, busybox_tar, cache};

/// Runs the playbook's tasks that have `tag`, and returns the output.
fn play(host: &Host, tag: &str) -> String {
    let playbook = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/ansible.yml");
    let output = host
        .in_network(cache().unwrap().join("ansible/bin/ansible-playbook"))
        .args([playbook, "--diff", "--tags", tag])
        .env("DOCKER_HOST", host.socket())
        .env("ANSIBLE_HOME", host.path("ansible"))
        .env("ANSIBLE_REMOTE_TEMP", host.path("ansible/remote"))
        .env("LC_ALL", "C.UTF-8")
        .output()
        .expect("tests/run.sh --full installs Ansible");

    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{text}");
    text
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_second_run_of_a_playbook_changes_nothing() {
    let mut host = Host::new().unwrap();
    host.start();
    let rootfs = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", &rootfs.to_string_lossy(), "box:1"]);

    play(&host, "create");
    host.wait_running("web", 2);
    let second = play(&host, "create");
    assert!(second.contains(" changed=0 "), "{second}");

    play(&host, "remove");
    assert_eq!(
        host.shoal(&["network", "ls", "-q", "--filter", "name=front"]),
        ""
    );
}
