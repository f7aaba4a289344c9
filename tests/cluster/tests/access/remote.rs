//! Remote access: `ssh://` addresses and contexts with a real `sshd`, and mutual TLS on a TCP socket.

use std::{fs, process::Command};

use cluster_tests::{
    Host, Servers, binary, busybox_tar,
    line::{contains_all, load_busybox},
    wait_for,
};

/// Runs a shell script, and returns its exit status with its standard output followed by its standard error.
fn sh(mut shell: Command, script: &str) -> (Option<i32>, String) {
    let output = shell.args(["-ec", script]).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8(text).unwrap())
}

#[track_caller]
fn expect((status, text): (Option<i32>, String), expected: i32, parts: &[&str]) {
    assert_eq!(status, Some(expected), "{text}");
    contains_all(&text, parts);
}

#[test]
fn the_shoal_and_docker_clis_can_use_the_same_ssh_context() {
    let servers = Servers::new(2);
    let laptop = |script: &str| sh(servers.command("sh"), script);
    let server = servers.server(0);
    let mut install = server.command("sh");
    install.stdin(fs::File::open(binary()).unwrap());
    let script = "cd /usr/local/bin; cat >shoal; chmod +x shoal; ln -s shoal docker
        shoal daemon --local </dev/null >/var/log/shoal.log 2>&1 &";
    expect(sh(install, script), 0, &[]);
    let nodes = || server.try_sh("shoal node ls").stdout;
    wait_for("the daemon", nodes, |nodes| nodes.contains("node1"));

    // Docker's current context does not redirect Shoal.
    let script =
        "docker context create theirs --docker host=ssh://root@node1; docker context use theirs
        docker node ls; shoal node ls";
    expect(
        laptop(script),
        1,
        &["node1", "unix:///run/shoal/shoal.sock"],
    );
    let script = "DOCKER_CONTEXT=theirs shoal node ls";
    expect(laptop(script), 1, &["unix:///run/shoal/shoal.sock"]);

    // Input ends before the output does, and all requests of the command share one connection.
    let image = busybox_tar(servers.home()).unwrap();
    let script = format!("shoal -c theirs import - busybox:1 <{}", image.display());
    expect(laptop(&script), 0, &["sha256:"]);
    let logins = || server.sshd_log().matches("Accepted publickey").count();
    let before = logins();
    let script = "head -c 3000000 /dev/zero | shoal -H ssh://root@node1 run --rm -i --network none busybox:1 sh -c 'wc -c; exit 3'";
    expect(laptop(script), 3, &["3000000\n"]);
    assert_eq!(logins(), before + 1);

    // Only commands for the whole cluster use a fallback. Shoal is not installed on node2.
    let script = "shoal context create prod --docker host=ssh://root@node2 --fallback root@node1:9 --fallback root@node1
        shoal context use prod; shoal context ls; shoal node ls";
    let parts = [
        "NAME  ",
        "prod *",
        "Leader",
        "ssh://root@node2: shoal is not installed",
        "Connection refused",
        "Using ssh://root@node1 instead",
    ];
    expect(laptop(script), 0, &parts);
    expect(laptop("shoal volume ls"), 1, &["shoal is not installed"]);

    let script = "shoal context update prod --docker host=ssh://root@node1/run/shoal/shoal.sock
        docker --context prod info --format 'docker={{.Name}}'
        shoal context use default; DOCKER_CONTEXT=prod shoal info; echo current=$(docker context show)";
    let parts = ["docker=node1", "Context:    prod", "current=theirs"];
    expect(laptop(script), 0, &parts);
    let script = "shoal -H ssh://admin@node1 node ls";
    expect(laptop(script), 1, &["permission denied", "--group"]);

    // The relay ignores the server's current context, which names the server itself.
    server.sh("shoal context create self --docker host=ssh://127.0.0.1; shoal context use self");
    expect(laptop("shoal -c prod node ls"), 0, &["node1"]);
    server.sh("shoal context rm --force self");

    // A server that has left does not answer for its cluster. A new cluster there is adopted.
    server.sh("shoal swarm leave --force");
    expect(
        laptop("shoal -c prod status"),
        1,
        &["is not part of a swarm", "No manager"],
    );
    server.sh("shoal swarm init --advertise-addr 127.0.0.1");
    expect(
        laptop("shoal -c prod node ls"),
        0,
        &["another cluster", "Leader"],
    );

    let script = "shoal context use prod; shoal context rm theirs prod";
    expect(laptop(script), 1, &["theirs\n", "\"prod\" is in use"]);
    let script = "shoal context rm --force prod; shoal context show; shoal -c prod node ls";
    expect(laptop(script), 1, &["default\n", "\"prod\" not found"]);
}

#[test]
fn with_tlsverify_the_daemon_requires_a_trusted_client_certificate() {
    let host = Host::new().unwrap();
    let shell = |host: &Host, script: &str| {
        let mut shell = host.in_network("sh");
        shell
            .current_dir(host.dir())
            .env_remove("DOCKER_HOST")
            .env("DOCKER_CONFIG", host.path("remote-config"))
            .env("SHOAL", binary());
        sh(shell, script)
    };
    let script = r#"new() { n=$1; shift; openssl req -x509 -nodes -days 2 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=$n -keyout $n.key -out $n.pem "$@"; }
        leaf() { new $1 -CA $2.pem -CAkey $2.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1; }
        new ca; new other-ca; leaf server ca; leaf client ca; leaf stranger other-ca; echo {} >empty.json"#;
    expect(shell(&host, script), 0, &[]);
    for (flags, message) in [
        ("--tlsverify", "needs --tlscacert"),
        ("--tls --tlsverify=false", "need --tlsverify"),
        ("--tlscert server.pem", "need --tlsverify"),
        (
            "--tls --tlscacert ca.key --tlscert server.pem --tlskey server.key",
            "--tlscacert ca.key",
        ),
        (
            "--tls --tlscacert ca.pem --tlscert server.pem --tlskey client.key",
            "--tlscert with --tlskey",
        ),
    ] {
        let script = format!("$SHOAL daemon --validate --config-file empty.json {flags}");
        expect(shell(&host, &script), 1, &[message]);
    }

    let dir = host.dir().display().to_string();
    let flags = format!(
        "-H tcp://127.0.0.1:2376 --tlsverify --tlscacert {dir}/ca.pem --tlscert {dir}/server.pem --tlskey {dir}/server.key"
    );
    let mut host = host.with_args(&flags.split(' ').collect::<Vec<_>>());
    host.start();
    load_busybox(&host);
    assert!(!host.log().contains("without TLS"));
    let script = "$SHOAL context create tls --docker host=tcp://127.0.0.1:2376,ca=ca.pem,cert=client.pem,key=client.key";
    expect(shell(&host, script), 0, &[]);
    for client in ["$SHOAL", "docker"] {
        let script = format!(
            "head -c 300000 /dev/zero | {client} --context tls run --rm -i --network none busybox:1 sh -c 'wc -c; exit 3'"
        );
        expect(shell(&host, &script), 3, &["300000\n"]);
    }
    // With more stalled handshakes than the limit, the server closes the oldest and still accepts a
    // new client.
    let script = "bash -ec 'exec 3<>/dev/tcp/127.0.0.1/2376; for i in {1..300}; do exec {fd}<>/dev/tcp/127.0.0.1/2376; done
        $SHOAL --context tls volume ls; cat <&3'";
    expect(shell(&host, script), 0, &["VOLUME NAME"]);
    let with = |flags: &str| {
        let script = format!("$SHOAL -H tcp://127.0.0.1:2376 {flags} volume create intruder");
        shell(&host, &script)
    };
    let stranger = "--tlsverify --tlscacert ca.pem --tlscert stranger.pem --tlskey stranger.key";
    expect(with(stranger), 1, &["--tlscert"]);
    expect(with("--tlsverify --tlscacert ca.pem"), 1, &["--tlscert"]);
    expect(with(""), 1, &["--tlsverify"]);
    expect(with("--tlsverify --tlscacert other-ca.pem"), 1, &["TLS"]);
    assert!(!host.shoal(&["volume", "ls"]).contains("intruder"));
}
