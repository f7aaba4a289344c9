//! Projects that earlier releases stored differently. `testdata/released/make.py` has
//! their files.

use std::{
    fs,
    net::Ipv4Addr,
    path::Path,
    process::{Child, Command},
};

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

use super::{FIXTURES, open_with_files};

fn open(version: &str) -> Host {
    open_with_files(&Path::new(FIXTURES).join(version).join("projects.tar.zst"))
}

fn edit(path: &str, old: &str, new: &str) {
    let text = fs::read_to_string(path).unwrap();
    contains_all(&text, &[old]);
    fs::write(path, text.replace(old, new)).unwrap();
}

/// Waits until `script` prints `expected` in the service's task.
#[track_caller]
fn wait_output(host: &Host, service: &str, script: &str, expected: &str) {
    let exec = || host.try_shoal(&["exec", service, "sh", "-ec", script]);
    wait_for(script, exec, |output| output.stdout == expected);
}

/// Each task appends its variable `V` to both files. That release gave every task a new anonymous
/// volume, so the first one after the power cut starts empty.
#[test]
fn bind_mounts_and_anonymous_volumes_of_release_0_3_0_survive_an_update_and_a_rollback() {
    let host = &open("0.3.0");
    let logs = "cat /data/log; echo; cat /own/log";
    host.wait_running("app_db", 1);
    wait_output(host, "app_db", logs, "aa\na");

    edit("/srv/app/compose.yaml", "V=a", "V=b");
    shoal(host, "deploy --yes -p app -f /srv/app/compose.yaml");
    wait_output(host, "app_db", logs, "aab\nab");
    shoal(host, "deploy --yes -p app --rollback");
    wait_output(host, "app_db", logs, "aaba\naba");
}

#[test]
fn files_that_release_0_3_0_read_differently_are_refused_until_they_are_rewritten() {
    const FILE: &str = "/srv/shop/compose.yaml";

    let host = &open("0.3.0");
    let tasks = || {
        ["shop_shell", "shop_writer"].map(|name| {
            wait_output(host, name, "echo runs", "runs\n");
            host.wait_running(name, 1)
        })
    };
    let before = tasks();

    let deploy = format!("deploy --yes -p shop -f {FILE}");
    let refusal = try_shoal(host, &deploy);
    for hazard in ["COMPOSE_PROJECT_NAME", "shop_shell:command"] {
        refused(&refusal, &format!("--accept setting:{hazard}"));
    }

    edit(FILE, "${COMPOSE_PROJECT_NAME}", "other");
    edit(FILE, "true && sleep 1000", "['true', '&&', sleep, '1000']");
    fs::remove_file("/srv/shop/.env").unwrap();
    let plan = shoal(host, &deploy);
    contains_all(&shoal(host, &deploy), &["No changes"]);
    assert_eq!(tasks(), before, "{plan}");
}

#[test]
fn an_unprivileged_service_of_release_0_3_0_does_not_become_privileged() {
    const LABEL: &str = "shoal.container.privileged";

    let host = &open("0.3.0");
    let label = || host.api("GET", "/services/ci_web", None)["Spec"]["Labels"][LABEL].clone();
    shoal(host, "service update --detach --env-add A=1 ci_web");
    assert!(label().is_null());

    refused(
        &try_shoal(host, "deploy -p ci --yes --rollback 1"),
        "deployment",
    );
    assert!(label().is_null());
}

#[track_caller]
fn assert_site_runs(host: &Host, name: &str, url: &str) {
    let script = "cat /data/rows /run/secrets/key; echo $PASSWORD";
    wait_output(host, &format!("{name}_db"), script, "row\nkey\nstored\n");
    let page = host.network().wait_routed(Ipv4Addr::LOCALHOST, &[url]);
    assert_eq!(page, "page\n");
}

#[test]
fn an_unchanged_project_of_release_0_5_0_restarts_nothing() {
    let host = &open("0.5.0");
    assert_site_runs(host, "shop", "http://shop.test");
    let tasks = || ["shop_db", "shop_web"].map(|name| host.wait_running(name, 1));
    let before = tasks();

    let plan = shoal(host, "deploy --yes --no-check -f /srv/shop/compose.yaml");
    contains_all(&plan, &["No changes"]);
    assert_eq!(tasks(), before);
}

#[test]
fn a_rename_that_release_0_5_0_left_unfinished_can_be_finished_or_undone() {
    const PROJECT: &str = "project -f /srv/before/compose.yaml";

    for (flag, live, other) in [("", "after", "before"), ("--undo", "before", "after")] {
        let host = &open("0.5.0");
        shoal(host, &format!("{PROJECT} rename --yes {flag} after"));
        shoal(host, &format!("{PROJECT} -p {other} rm --volumes --yes"));

        assert_site_runs(host, live, "http://before.test");
        let script = "yes | head -c 32000000 | cmp - /data/large; cat /shipped";
        wait_output(host, &format!("{live}_web"), script, "key\n");
    }
}

/// Serves the repositories in `/srv` until it is dropped.
struct GitDaemon(Child);

impl GitDaemon {
    fn start(host: &Host) -> Self {
        // The PID namespace ends the server, which is a child of `git`.
        let line = "--pid --kill-child --wd /srv git daemon --export-all --listen=127.0.0.1 \
            --base-path=/srv";
        let server = Self(
            host.in_network("unshare")
                .args(line.split(' '))
                .spawn()
                .unwrap(),
        );
        let list = || {
            let mut git = host.in_network("git");
            git.args(["-C", "/srv", "ls-remote", "git://127.0.0.1/blog"])
                .output()
                .unwrap()
        };
        wait_for("the Git server", list, |output| output.status.success());
        server
    }
}

impl Drop for GitDaemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_project_of_release_0_5_0_keeps_following_and_its_data_directory_becomes_writable() {
    let host = &open("0.5.0");
    let _server = GitDaemon::start(host);
    let script = "touch /uploads/photo; stat -c %u:%g /crontab";
    wait_output(host, "blog_web", script, "0:0\n");

    edit("/srv/blog/live.yaml", "V=1", "V=2");
    let commit = "-C /srv/blog -c user.name=Test -c user.email=test@example.com commit -qam Next";
    let committed = Command::new("git").args(commit.split(' ')).status();
    assert!(committed.unwrap().success());
    shoal(host, "project -p blog sync");
    wait_output(host, "blog_web", "rm /uploads/photo; echo $V", "2\n");
}

#[test]
fn data_that_release_0_6_0_has_detached_is_reported_until_that_is_accepted() {
    const DEPLOY: &str = "deploy --yes -p shop -f /srv/shop.yaml";

    let host = &open("0.6.0");
    let status = || try_shoal(host, "status --format {{.Kind}}").stdout;
    wait_for("the problem", status, |all| all.contains("data_detached"));
    let carrying = try_shoal(host, &format!("{DEPLOY} --carry-data"));
    refused(&carrying, "already detached shop_data");

    shoal(host, &format!("{DEPLOY} --accept detach:shop_data"));
    wait_for("its end", status, |all| !all.contains("data_detached"));
}

/// That release ignored the loopback address in the stack's file.
#[test]
fn a_port_that_release_0_6_0_opened_on_all_addresses_stays_open() {
    let host = open("0.6.0");
    let page = || host.get("http://127.0.0.2:8080/");
    wait_for("the page", page, Result::is_ok).unwrap();
}
