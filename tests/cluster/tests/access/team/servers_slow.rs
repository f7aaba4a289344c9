//! The page with a Git host on HTTPS, and with backups on S3 and SFTP.

use std::net::Ipv4Addr;

use cluster_tests::{
    GitServer, Host, S3,
    line::{contains_all, load_busybox, shoal},
    wait_for,
};

use super::fixture::{HOST, Running, Visitor, between};
use crate::storage::restic_slow::{SSHD, Server};

const SHOP: &str = "
services:
  db:
    image: busybox:1
    command: sleep 1d
    stop_signal: SIGKILL
    volumes: ['data:/data']
    deploy: {update_config: {monitor: 1ms}}
volumes: {data: {}}";

fn administrator(host: &Host) -> Visitor {
    load_busybox(host);
    shoal(host, &format!("team enable {HOST}"));
    let mut admin = Visitor::new(host);
    let token = shoal(host, "token create --role admin owner");
    wait_for(
        "the page",
        || admin.paste(&token),
        |page| page.contains("#key="),
    );
    admin
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_new_project_comes_from_a_private_repository_over_https() {
    let directory = tempfile::tempdir().unwrap();
    let certificate = format!("{}/tls.pem", directory.path().display());
    let host = Host::new().unwrap();
    let host = host
        .with_daemon_variable("GIT_SSL_CAINFO", &certificate)
        .into_local();
    let git = GitServer::start(host.network(), "127.0.0.1");
    git.write("compose.yaml", SHOP);
    git.push("Start");
    let mut server = Running::start(
        host.in_network("/usr/bin/python3")
            .arg(concat!(
                env!("CARGO_MANIFEST_DIR"),
                "/programs/git_https.py"
            ))
            .arg(git.work().join(".."))
            .arg("hunter2")
            .current_dir(directory.path()),
    );
    let url = server.until(&["https"]) + "/apps.git";

    let admin = administrator(&host);
    let form = format!("action=create&target=shop&source={url}&allow:image%3Dbusybox=on");
    let refusal = admin.post("action", &format!("{form}&password=typo"));
    assert!(!refusal.contains("name=\"plan\""), "{refusal}");
    let seen = admin.perform(&format!("{form}&password=hunter2"));
    assert!(!seen.contains("hunter2"), "{seen}");
    host.wait_running("shop_db", 1);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_page_restores_a_point_from_s3() {
    let host = Host::local();
    let s3 = S3::start(host.network(), Ipv4Addr::LOCALHOST);
    restore_on_the_page(host, &s3.target());
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_page_restores_a_point_from_sftp() {
    let host = Host::local();
    let (target, key) = (host.path("target"), host.path("key"));
    crate::storage::restic::sh(
        host.dir(),
        "for name in key host-key; do ssh-keygen -qt ed25519 -N '' -f $name; done",
    );
    let _server = Server::start(&host, SSHD);
    restore_on_the_page(
        host,
        &format!("sftp://root@127.0.0.1:2222/{target} --ssh-key {key}"),
    );
}

/// Backs up a project, replaces it with another of the same name, and restores the first one's data.
fn restore_on_the_page(mut host: Host, target: &str) {
    let admin = administrator(&host);
    let variables = [&S3::CREDENTIALS[..], &[("FILE", SHOP), ("TARGET", target)]].concat();
    host.operate(
        "echo \"$FILE\" >compose.yaml; shoal deploy -yq -p shop
        shoal exec shop_db sh -c 'echo first >/data/row'
        shoal backup init $TARGET --recovery-file ../recovery",
        &variables,
    );
    admin.perform("action=backup&target=shop");
    let mark = "From before the first deployment";
    let list = admin.view("restore-points?name=shop");
    assert!(list.contains("point=") && !list.contains(mark), "{list}");
    let point = between(&list, "point=", '\\');

    admin.perform("action=remove&target=shop&volumes=on&confirm=shop");
    host.operate(
        "echo \"$FILE\" >compose.yaml; shoal deploy -yq -p shop",
        &variables,
    );
    let plan = admin.view(&format!("restore-points?name=shop&point={point}"));
    contains_all(&plan, &[mark]);

    let form = format!("action=restore-point&target=shop&point={point}&accept=on");
    contains_all(&admin.post("action", &form), &["Restoring shop"]);
    wait_for(
        "the restore",
        || admin.view("restore-points?name=shop"),
        |page| page.contains("was completed"),
    );
    assert_eq!(shoal(&host, "exec shop_db cat /data/row"), "first\n");
}
