//! The Docker CLI reaches a daemon at an `ssh://` address through `system dial-stdio`.

use std::{fs, os::unix::fs::PermissionsExt};

use cluster_tests::binary;

use crate::build::host;

#[test]
fn the_docker_cli_still_receives_output_over_ssh_after_closing_stdin() {
    let host = host();
    // Stands in for SSH, and runs only the remote command.
    let ssh = host.path("ssh");
    let (shoal, socket) = (binary(), host.socket());
    let script = format!(
        "#!/bin/sh\nwhile [ \"$1\" != docker ]; do shift; done\nshift\nexec {} -H {socket} \"$@\"\n",
        shoal.display()
    );
    fs::write(&ssh, script).unwrap();
    fs::set_permissions(&ssh, fs::Permissions::from_mode(0o755)).unwrap();
    let line = format!(
        "head -c 3000000 /dev/zero | PATH={}:$PATH docker -H ssh://localhost run --rm -i busybox:1 sh -c 'wc -c; exit 3'",
        host.dir().display()
    );
    let mut command = host.in_network("sh");
    command.args(["-c", &line]).env_remove("DOCKER_HOST");
    command.env("DOCKER_CONFIG", host.path("docker-config"));
    let output = command.output().unwrap();
    let result = (output.status.code(), output.stdout.as_slice());
    assert_eq!(result, (Some(3), &b"3000000\n"[..]), "{output:?}");

    let missing = format!("unix://{}", host.path("missing.sock"));
    let mut command = host.in_network(&shoal);
    let output = command
        .args(["-H", &missing, "system", "dial-stdio"])
        .output()
        .unwrap();
    assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0));
    assert!(String::from_utf8_lossy(&output.stderr).contains(&missing));
}

#[test]
fn dial_stdio_does_not_fall_back_to_the_docker_socket() {
    let script =
        "mount -t tmpfs tmpfs /run && touch /run/docker.sock && exec \"$0\" system dial-stdio";
    let mut command = std::process::Command::new("unshare");
    command
        .args(["--mount", "--net", "sh", "-c", script])
        .arg(binary());
    let output = command.env_remove("DOCKER_HOST").output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("unix:///run/shoal/shoal.sock"), "{error}");
}
