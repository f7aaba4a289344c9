//! The limits, errors and credentials of the cluster's checkouts.

use std::fs;

use cluster_tests::{
    GitServer, Host, REGISTRY, Registry, is_alive,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

use super::checkouts::{
    BUSYBOX, QUICK, SYNC, deploy_line, fails_with, project, start, wait_for_no_checkout,
};
use crate::containers::rootless;

#[test]
fn what_cannot_be_checked_out_is_refused_by_name() {
    let (host, git) = start();
    git.write(
        "ports/compose.yaml",
        &project("ports: ['8001:1', '8002:2'], cap_add: [NET_ADMIN]"),
    );
    git.write("[my] shop/compose.yaml", &project(""));
    git.write("zeros", &"0".repeat(10_000_000));
    git.push("Start");
    let add = |entry: String| git.git(&["update-index", "--add", "--cacheinfo", &entry]);
    let zeros = git.git(&["rev-parse", "HEAD:zeros"]);
    for copy in 0..51 {
        add(format!("100644,{zeros},large/{copy}"));
    }
    git.git(&["commit", "-m", "Add the rest"]);
    git.git(&["push", "origin", "HEAD"]);

    for (fragment, errors) in [
        ("#master", &["no branch or tag master", "(main)"][..]),
        ("#main:zeros", &["no directory /zeros"]),
        ("#main:large", &["500 MB when unpacked"]),
        ("#main:ports", &["port=8001", "port=8002", "cap=NET_ADMIN"]),
        ("/other", &["Check the repository's path"]),
    ] {
        fails_with(&git.follow(&host, "shop", fragment, &[]), errors);
    }
    git.follow(&host, "shop", "#main:[my] shop", &BUSYBOX)
        .success("follow");

    let other = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
    fails_with(
        &git.follow(&host, "other", "", &["--host-key", other]),
        &["differs from the pinned one"],
    );
    wait_for_no_checkout(&host);
}

#[test]
fn stored_variables_and_registry_credentials_replace_the_laptop() {
    let (host, git) = start();
    let registry = Registry::start(&host, true);
    let service = |name: &str, tag: &str| {
        format!(
            "  {name}: {{image: '{REGISTRY}/app:{tag}', {QUICK}, environment: {{KEY: $KEY}}}}\n"
        )
    };
    registry.push("app", "1");
    git.write(
        "compose.yaml",
        &format!("services:\n{}", service("web", "1")),
    );
    git.write(".gitignore", ".env");
    git.write(".env", "KEY=from-the-laptop");
    git.push("Start");
    host.shoal(&["login", "-u", "diver", "-p", "open sesame", REGISTRY]);
    shoal(
        &host,
        &format!("{} --with-registry-auth", deploy_line(&git)),
    );

    fails_with(
        &git.follow(&host, "shop", "", &[]),
        &["would lose KEY", "project -p shop env set"],
    );
    shoal(
        &host,
        &format!(
            "project -p shop env set --from-file {}/.env",
            git.work().display()
        ),
    );
    let before = host.task_pids("shop_web");
    git.follow(&host, "shop", "", &[]).success("follow");
    assert_eq!(host.task_pids("shop_web"), before);

    let elsewhere =
        "name: other\nx-environments: {production: {host: 'tcp://127.0.0.1:1', stack: shop}}";
    git.write(
        "compose.yaml",
        &format!(
            "{elsewhere}\nservices:\n{}{}",
            service("web", "2"),
            service("new", "2")
        ),
    );
    git.push("Use a tag before it exists");
    fails_with(&try_shoal(&host, SYNC), &["failed to look up"]);
    let digest = registry.push("app", "2");
    shoal(&host, &format!("{SYNC} --retry"));
    for name in ["shop_web", "shop_new"] {
        contains_all(
            &shoal(&host, &format!("service inspect {name}")),
            &[&format!("app:2@{digest}")],
        );
        contains_all(
            &shoal(&host, &format!("exec {name} env")),
            &["KEY=from-the-laptop"],
        );
    }
}

#[test]
fn the_deployment_is_confined_and_ends_with_the_daemon() {
    let (mut host, git) = start();
    git.write("compose.yaml", &project(""));
    git.push("Start");
    git.follow(&host, "shop", "", &BUSYBOX).success("follow");
    git.write(
        "compose.yaml",
        &project("pre_start: [{command: sleep 1000}]"),
    );
    git.push("Wait");

    let services = || shoal(&host, "service ls");
    wait_for("the job", services, |list| list.contains("pre-start"));
    let daemon = host.daemon_pid().to_string();
    let found = host
        .in_network("pgrep")
        .args(["-P", &daemon, "shoal-deploy"])
        .output()
        .unwrap();
    let pid: u32 = String::from_utf8_lossy(&found.stdout)
        .trim()
        .parse()
        .unwrap();
    let read = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap();
    contains_all(
        &read("status"),
        &["Uid:\t65529", "CapEff:\t0000000000000000", "Seccomp:\t2"],
    );
    assert_eq!(read("environ"), "");
    let network = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
    assert_ne!(network(&pid.to_string()), network(&daemon));
    let root = fs::read_link(format!("/proc/{pid}/root")).unwrap();

    host.kill_daemon();
    wait_for(
        "the end of the deployment",
        || is_alive(pid),
        |is_alive| !is_alive,
    );
    assert!(root.exists());
    host.start();
    wait_for(
        "the removal of its files",
        || root.exists(),
        |exists| !exists,
    );
}

#[test]
fn a_token_can_neither_record_sources_nor_unfollow() {
    let host = Host::new()
        .unwrap()
        .with_args(&["--api-addr", ":2376"])
        .into_local();
    load_busybox(&host);
    follows(&host, "127.0.0.1");
    let token = shoal(
        &host,
        "token create ci --role deploy --stack shop --allow image=busybox",
    );
    let succeeds = |line: &str| {
        let mut command = host.in_network(cluster_tests::binary());
        command
            .args(line.split(' '))
            .env("SHOAL_HOST", "tcp://127.0.0.1:2376")
            .env("SHOAL_TOKEN", token.trim())
            .env("DOCKER_CONFIG", host.path("remote-config"));
        command.status().unwrap().success()
    };

    assert!(succeeds(
        "service update -d --label-add shoal-stack.sources=claimed shop_web"
    ));
    assert!(!shoal(&host, "service inspect shop_web").contains("claimed"));

    assert!(!succeeds("project -p shop unfollow"));
    assert!(succeeds("stack rm shop"));
    let status = || host.api("GET", "/swarm/stacks/shop/follow", None);
    wait_for("the end", status, |status| status["Phase"] == "off");
}

#[test]
fn a_build_is_repeated_after_an_outage_of_its_registry() {
    let (host, git) = start();
    git.write("compose.yaml", &project(""));
    git.push("Start");
    git.follow(&host, "shop", "", &BUSYBOX).success("follow");

    drop(Registry::start(&host, false));
    git.write("compose.yaml", "services: {web: {build: .}}");
    git.write("Dockerfile", &format!("FROM {REGISTRY}/app:1"));
    git.push("Build");
    let status = || host.api("GET", "/swarm/stacks/shop/follow", None);
    wait_for("the retry", status, |status| status["Phase"] == "retrying");
}

fn follows(host: &Host, address: &str) {
    let git = GitServer::start(host.network(), address);
    git.write("compose.yaml", &project(""));
    git.push("Start");
    git.follow(host, "shop", "", &BUSYBOX).success("follow");
    wait_for_no_checkout(host);
}

#[test]
fn a_rootless_daemon_follows_a_repository() {
    let host = rootless::start();
    shoal(&host, "swarm init");
    follows(&host, rootless::ADDRESS);
}

#[test]
fn a_daemon_in_a_user_namespace_follows_a_repository() {
    let host = Host::in_user_namespace().unwrap().into_local();
    load_busybox(&host);
    follows(&host, "127.0.0.1");
}
