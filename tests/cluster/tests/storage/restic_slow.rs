//! SFTP and REST targets, broken targets, crashes during a backup, and `backup verify --start`.

use std::{
    fs,
    process::{Child, Stdio},
    thread,
    time::{Duration, Instant},
};

use cluster_tests::{
    Host, binary, cache, is_alive,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for, wait_up_to,
};

use super::restic::{
    IDLE, assert_cheap_keys, damage, data, init_directory, init_line, recovery_key, restore_alone,
    sh, start_service, wait_for_cleanup,
};

/// sshd needs a user and a directory that the machine may lack.
pub(crate) const SSHD: &str = r#"
mount -t tmpfs tmpfs /run; mkdir /run/sshd
printf 'root:*:0:0::/:/bin/sh\nsshd:*:990:65534::/:/bin/false\n' >/run/passwd
mount --bind /run/passwd /etc/passwd
export LD_LIBRARY_PATH="$CACHE/server/usr/lib/$(uname -m)-linux-gnu"
exec "$CACHE/server/usr/sbin/sshd" -D -e -f /dev/null -h "$PWD/host-key" -o PidFile=none \
    -o ListenAddress=127.0.0.1:2222 -o "AuthorizedKeysFile=$PWD/key.pub" -o StrictModes=no \
    -o 'Subsystem=sftp internal-sftp'"#;
const REST_PASSWORD: &str = "p@ss/w:rd #1";

/// A program that listens on port 2222 in the host's network.
pub(crate) struct Server(Child);

impl Server {
    pub(crate) fn start(host: &Host, script: &str) -> Self {
        let mut command = host.in_network("unshare");
        command
            .args(["--mount", "sh", "-ec", script])
            .current_dir(host.dir());
        command.env("CACHE", cache().unwrap()).stderr(Stdio::null());
        let server = Self(command.spawn().unwrap());

        let listeners = || {
            host.in_network("ss")
                .args(["-Hltn", "sport = 2222"])
                .output()
                .unwrap()
        };
        wait_for("the server", listeners, |output| !output.stdout.is_empty());
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[track_caller]
fn assert_backup_works(host: &Host) {
    shoal(host, "backup run data");
    let restored = restore_alone(host, "data");
    assert_eq!(sh(&restored, "cksum *"), sh(&data(host), "cksum *"));
}

#[track_caller]
fn assert_backup_fails(host: &Host, message: &str) {
    refused(&try_shoal(host, "backup run data"), message);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_backup_fails_if_the_host_key_of_the_sftp_server_has_changed() {
    let host = Host::local();
    start_service(&host, "", IDLE);
    sh(
        host.dir(),
        "for name in key host-key other; do ssh-keygen -qt ed25519 -N '' -f $name; done",
    );
    let server = Server::start(&host, SSHD);
    let (target, key) = (host.path("target"), host.path("key"));
    shoal(
        &host,
        &init_line(
            &host,
            &format!("sftp://root@127.0.0.1:2222/{target} --ssh-key {key}"),
        ),
    );

    assert_backup_works(&host);
    assert_cheap_keys(&host.dir().join("target/volumes/data"));
    shoal(&host, "backup verify data");

    drop(server);
    assert_backup_fails(&host, "cannot reach the backup target");

    sh(host.dir(), "mv other host-key; mv other.pub host-key.pub");
    let _server = Server::start(&host, SSHD);
    assert_backup_fails(&host, "does not have the pinned SSH host key");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn backups_can_be_stored_on_an_append_only_server() {
    let installed = std::env::var("PATH").unwrap();
    let current = format!("{}/backups/bin:{installed}", cache().unwrap().display());
    for search in [installed, current] {
        let host = Host::new()
            .unwrap()
            .with_daemon_variable("PATH", &search)
            .into_local();
        start_service(&host, "", IDLE);
        let script = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=rest \
             -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
             -keyout tls.key -out tls.crt; mkdir target; \
             exec \"$CACHE/backups/bin/rclone\" serve restic --config '' --append-only target \
             --addr 127.0.0.1:2222 --cert tls.crt --key tls.key --user me --pass '{REST_PASSWORD}'"
        );
        let server = Server::start(&host, &script);
        let init = |password: &str, flags: &str| {
            let line = init_line(&host, &format!("rest:https://127.0.0.1:2222 {flags}"));
            let mut command = host.in_network(binary());
            command
                .arg("--host")
                .arg(host.socket())
                .args(line.split_whitespace());
            command
                .env("RESTIC_REST_USERNAME", "me")
                .env("RESTIC_REST_PASSWORD", password);
            String::from_utf8(command.output().unwrap().stderr).unwrap()
        };

        let trust = format!("--cacert {}", host.path("tls.crt"));
        contains_all(&init(REST_PASSWORD, ""), &["is not trusted"]);
        contains_all(&init("incorrect", &trust), &["denies access"]);
        assert_eq!(init(REST_PASSWORD, &trust), "");
        sh(
            host.dir(),
            "mkdir target/volumes; ln -s ../volumes-data target/volumes/data",
        );
        assert_backup_works(&host);

        let keys = host.dir().join("target/volumes-data");
        assert_cheap_keys(&keys);

        refused(&try_shoal(&host, "backup rm --all --force data"), "403");
        assert_backup_works(&host);
        shoal(&host, "backup verify data");

        drop(server);
        assert_backup_fails(&host, "cannot reach the backup target");
        for secret in [REST_PASSWORD, "p%40ss", recovery_key(&host).as_str()] {
            assert!(!host.log().contains(secret), "{secret} is in the log");
        }
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn each_problem_with_the_backup_directory_gives_a_specific_error() {
    let host = Host::local();
    start_service(&host, "", IDLE);
    let target = init_directory(&host);
    shoal(&host, "backup run");

    sh(host.dir(), "mv target unmounted; mkdir target");
    assert_backup_fails(&host, "mount the same shared directory");
    sh(host.dir(), "rmdir target; mv unmounted target");

    sh(
        &target,
        "mv volumes/data/keys saved; cp -r cluster/keys volumes/data",
    );
    assert_backup_fails(&host, "the key does not open");
    sh(
        &target,
        "rm -r volumes/data/keys; mv saved volumes/data/keys",
    );

    sh(&target, "mv volumes/data/config saved");
    assert_backup_fails(&host, "has no repository");
    sh(
        &target,
        "test ! -e volumes/data/config; mv saved volumes/data/config",
    );
    assert_backup_works(&host);

    damage(&target, "volumes/data/snapshots");
    refused(&try_shoal(&host, "backup ls data"), "is damaged");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_full_disk_does_not_damage_existing_backups() {
    let host = Host::new().unwrap().with_disk(256).unwrap().into_local();
    start_service(&host, "", IDLE);
    let inside = format!("nsenter --mount --target {}", host.daemon_pid());
    let (target, root) = (host.path("target"), host.dir());
    sh(
        root,
        &format!("mkdir target; {inside} mount -t tmpfs -o size=8m tmpfs {target}"),
    );
    init_directory(&host);
    shoal(&host, "backup run");

    sh(&data(&host), "head -c 10M /dev/urandom >large");
    assert_backup_fails(&host, &format!("the backup target {target} is full"));
    sh(&data(&host), "head -c 140M /dev/zero >large");
    assert_backup_fails(&host, "the temporary copy needs 141 MiB");

    assert_eq!(shoal(&host, "backup ls -q data").lines().count(), 1);
    shoal(&host, "backup verify data");
    wait_for_cleanup(&host);
    sh(root, &format!("{inside} umount --lazy {target}"));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn containers_paused_for_a_backup_resume_after_a_daemon_crash() {
    let mut host = Host::local();
    // Only a file that changes is read during the pause.
    start_service(&host, "", "while sleep 0.05; do touch -c /data/large; done");
    init_directory(&host);
    sh(&data(&host), "head -c 200M /dev/urandom >large");
    let paused = |host: &Host| shoal(host, "ps -q --filter status=paused");
    let limit = Duration::from_mins(3);

    shoal(&host, "backup run --detach data");
    let began = Instant::now();
    while !super::capture::is_paused(&host) {
        assert!(began.elapsed() < limit, "missed the pause");
        thread::sleep(Duration::from_millis(2));
    }
    host.kill_daemon();
    host.start();
    wait_for(
        "the container to resume",
        || paused(&host),
        String::is_empty,
    );

    let find = format!(
        "pgrep -P {} -f '^/restic backup .*/data( |$)' || true",
        host.daemon_pid()
    );
    let pid = wait_up_to(
        limit,
        "the upload",
        || sh(host.dir(), &find),
        |pid| !pid.is_empty(),
    );
    let pid: u32 = pid.trim().parse().unwrap();
    let cgroups = || fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    wait_for("restic's cgroup", cgroups, |text| {
        text.contains("shoal-background")
    });
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    // The bits are `DAC_OVERRIDE`, `FOWNER` and `SYS_ADMIN`.
    contains_all(&status, &["CapPrm:\t000000000020000a", "NoNewPrivs:\t1"]);
    host.kill_daemon();
    wait_for("restic to end", || is_alive(pid), |is_alive| !is_alive);
    assert_eq!(sh(host.dir(), "ls target/volumes/data/snapshots"), "");

    fs::remove_file(data(&host).join("large")).unwrap();
    host.start();
    assert_backup_works(&host);
    // This needs an exclusive lock, and the killed restic may have left its own.
    shoal(&host, "backup rm --all --force data");
    wait_for_cleanup(&host);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_backup_can_be_verified_by_starting_its_service() {
    let host = Host::local();
    let script = format!(
        "test -e /data/broken && exit 7; echo start >>/data/starts; \
         test -e /data/rows -a -e /sys/class/net/eth0 && exit 8; {IDLE}"
    );
    start_service(&host, "--health-cmd true --health-interval 1s", &script);
    init_directory(&host);
    shoal(&host, "backup run data");
    fs::write(data(&host).join("broken"), "").unwrap();

    contains_all(&shoal(&host, "backup verify --start data"), &["health"]);

    shoal(&host, "backup run data");
    refused(
        &try_shoal(&host, "backup verify --start data"),
        "exited with status 7",
    );
    assert_eq!(sh(&data(&host), "cat starts"), "start\n");
    assert_eq!(shoal(&host, "volume ls -q"), "data\n");
    wait_for_cleanup(&host);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_backup_fails_if_the_host_keeps_writing_to_the_volume() {
    let host = Host::local();
    start_service(&host, "", IDLE);
    init_directory(&host);
    sh(&data(&host), "head -c 30M /dev/zero >large");

    // A backup is consistent, and succeeds, if the writer did not run during its short final pass.
    let back_up_until_refused = || {
        let run = || try_shoal(&host, "backup run data");
        let output = wait_up_to(Duration::from_mins(3), "a failure", run, |output| {
            !output.status.success()
        });
        refused(&output, "during the");
    };
    std::thread::scope(|scope| {
        let backup = scope.spawn(back_up_until_refused);
        while !backup.is_finished() {
            fs::write(data(&host).join("small"), "text").unwrap();
            std::thread::sleep(Duration::from_millis(2));
        }
    });

    assert_backup_works(&host);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn connecting_to_an_unresponsive_backup_server_times_out() {
    let host = Host::local();
    let script = "exec python3 -c 'import socket, time; \
                  server = socket.create_server((\"127.0.0.1\", 2222)); time.sleep(900)'";
    let _server = Server::start(&host, script);

    let output = try_shoal(&host, &init_line(&host, "rest:http://127.0.0.1:2222"));

    refused(
        &output,
        "timed out after 60 seconds without progress in \"restic snapshots\"",
    );
    wait_for_cleanup(&host);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn restic_uses_the_proxy_of_the_daemon() {
    let proxy = ["--http-proxy", "http://me:hunter2@127.0.0.1:2222"];
    let host = Host::new().unwrap().with_args(&proxy).into_local();
    // The server ignores the host in a request's URL, so it also acts as the proxy.
    let script = "mkdir target; exec \"$CACHE/backups/bin/rclone\" serve restic --config '' \
                  --addr 127.0.0.1:2222 target";
    let server = Server::start(&host, script);

    shoal(&host, &init_line(&host, "rest:http://backups.test"));
    assert!(host.dir().join("target/cluster/config").exists());

    drop(server);
    let error = try_shoal(&host, "backup ls _cluster").refusal("backup ls");
    contains_all(&error, &["cannot reach", "proxy"]);
    assert!(!(error + &host.log()).contains("hunter2"));
}
