//! `x-updates` with rollbacks, hazards, tokens, restarts and Git.

use std::{thread::sleep, time::Duration};

use cluster_tests::{
    GitServer, Host, Registry,
    line::{contains_all, shoal},
    wait_for,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::json;

use super::{
    follow_slow::deployment_below,
    image_updates::{
        UPDATE, alerts, fired, migrations, often, project, publish, server, wait_deployed,
        wait_output, write,
    },
};
use crate::access::deploy_tokens::{Holder, manager};

const OUTDATED: &str = "project -p shop outdated";

#[test]
fn a_hazard_blocks_only_its_service_and_a_rollback_stays() {
    let host = &Host::local();
    let (registry, hook) = (Registry::start(host, true), alerts(host));
    publish(&registry, "app", "1");
    publish(&registry, "postgres", "16");
    let mut file = project(host);
    file["services"]["db"] = server("postgres");
    file["services"]["db"]["volumes"] = json!(["db:/data"]);
    (file["volumes"], file["x-restore-points"]) = (json!({"db": {}}), json!("all"));
    shoal(host, &write(host, &file));
    // The log of the migrations must survive the rollback.
    shoal(host, &format!("backup exclude {}", host.path("files")));
    let pids = || [host.task_pids("shop_db"), host.task_pids("shop_web")];
    let before = pids();
    file["x-updates"] = often();
    let deploy = write(host, &file);
    contains_all(&shoal(host, &deploy), &["Follow the tags"]);
    assert_eq!(pids(), before);

    publish(&registry, "postgres", "17");
    contains_all(&fired(&hook, "update_waiting")[0], &["major version"]);
    wait_deployed(host, &publish(&registry, "app", "2"));
    contains_all(
        &shoal(host, "project -p shop history 2"),
        &["Take a restore point"],
    );
    wait_output(host, "status", "shop_db has hazards");

    // Without a route, the service may be a database that the newer image has converted.
    cluster_tests::line::accepting(host, "deploy -q -p shop --rollback --yes");
    wait_output(host, OUTDATED, "(rolled back)");
    let third = publish(&registry, "app", "3");
    wait_output(host, OUTDATED, "(paused)");
    shoal(host, &deploy);
    wait_deployed(host, &third);
    assert_eq!(migrations(host).matches("migrate 2").count(), 1);
    assert_eq!(pids()[0], before[0]);
    assert_eq!(fired(&hook, "update_waiting").len(), 1);
}

#[test]
fn the_age_survives_a_restart_and_idle_polls_write_nothing() {
    let mut host = Host::new()
        .unwrap()
        .with_args(&["--metrics-addr", "127.0.0.1:9323"])
        .into_local();
    let (registry, hook) = (Registry::start(&host, true), alerts(&host));
    publish(&registry, "app", "1");
    let mut file = json!({"services": {"web": server("app")}, "x-updates": often()});
    file["x-updates"]["min-age"] = json!("1d");
    shoal(&host, &write(&host, &file));
    let second = publish(&registry, "app", "2");
    let waiting = wait_output(&host, OUTDATED, "waits until");

    host.kill_daemon();
    host.start();
    let host = &host;
    let index = || {
        let text = host
            .get("http://127.0.0.1:9323/metrics")
            .unwrap_or_default();
        text.lines()
            .find(|line| line.starts_with("shoal_raft_last_index"))
            .map(str::to_owned)
    };
    let observe = || {
        let before = index();
        sleep(Duration::from_secs(4));
        (before, index())
    };
    wait_for("polls without a write", observe, |(before, after)| {
        before.is_some() && before == after
    });
    assert_eq!(shoal(host, OUTDATED), waiting);

    file["x-updates"] = json!({"schedule": "@every 1s", "mode": "notify"});
    shoal(host, &write(host, &file));
    contains_all(&fired(&hook, "update_available")[0], &[&second]);
    contains_all(&shoal(host, OUTDATED), &["(announced)"]);
    shoal(host, UPDATE);
    wait_output(host, "status", "No problems");

    drop(registry);
    wait_output(host, "status", "failed to look up");
    assert_eq!(fired(&hook, "update_available").len(), 1);
    let before = host.task_pids("shop_web");
    file["x-updates"] = json!(false);
    shoal(host, &write(host, &file));
    wait_output(host, "status", "No problems");
    assert_eq!(host.task_pids("shop_web"), before);
}

#[test]
fn the_image_goes_live_after_the_daemon_or_the_child_is_killed_at_any_step() {
    let mut host = Host::local();
    let registry = Registry::start(&host, true);
    publish(&registry, "app", "1");
    let mut file = project(&host);
    (file["x-updates"], file["x-rehearse"]) = (often(), json!({"monitor": "1s"}));
    file["services"]["web"]["deploy"]["update_config"]["monitor"] = json!("3s");
    shoal(&host, &write(&host, &file));

    for victim in ["child", "daemon"] {
        for step in ["rehearsal", "shop_migrate", "shop_web"] {
            let version = format!("{victim}-{step}");
            let digest = publish(&registry, "app", &version);
            if step == "rehearsal" {
                let stacks = || shoal(&host, "stack ls --format {{.Name}}");
                wait_for("the fork", stacks, |names| names != "shop\n");
            } else {
                wait_output(&host, &format!("service inspect {step}"), &digest);
            }

            if victim == "daemon" {
                host.kill_daemon();
                host.start();
            } else if let Some(child) = deployment_below(host.daemon_pid()) {
                // It may have ended meanwhile.
                let _ = kill(Pid::from_raw(child.cast_signed()), Signal::SIGKILL);
            }

            wait_deployed(&host, &digest);
            wait_output(&host, "exec shop_web env", &format!("VERSION={version}"));
            contains_all(
                &migrations(&host),
                &[&format!("migrate {version}"), &format!("step {version}")],
            );
            let stacks = || shoal(&host, "stack ls --format {{.Name}}");
            wait_for("the fork's removal", stacks, |names| names == "shop\n");
        }
    }
    wait_output(&host, "status", "No problems");

    // A second rehearsal would migrate data that is already migrated.
    contains_all(
        &shoal(&host, "project -p shop follow --format json"),
        &["Not rehearsed: an earlier run has begun"],
    );
}

#[test]
fn a_tokens_updates_have_its_rights_and_end_with_it() {
    let host = &manager();
    let registry = Registry::start(host, true);
    publish(&registry, "app", "1");
    let mut file = json!({"services": {"web": server("app")}, "x-updates": often()});
    file["services"]["web"]["pre_start"] = json!([{"command": "true"}]);
    shoal(host, &write(host, &file));
    let line = format!("deploy -q --yes -f {}", host.path("shop/compose.yaml"));
    Holder::new(host, "ci", &[]).shoal(&line).success(&line);
    wait_deployed(host, &publish(&registry, "app", "2"));

    shoal(
        host,
        &format!(
            "service update -q --mount-add type=bind,src={},dst=/host shop_web",
            host.path("shop")
        ),
    );
    publish(&registry, "app", "3");
    wait_output(host, "status", "shop_web failed");
    let status = host.api("GET", "/swarm/stacks/shop/follow", None);
    contains_all(&status["LastImages"].to_string(), &["access denied"]);

    shoal(host, "token rm ci");
    wait_output(host, "status", "has expired or was removed");
}

#[test]
fn a_commit_keeps_the_updated_image_and_avoids_the_failed_one() {
    let host = &Host::local();
    let registry = Registry::start(host, false);
    publish(&registry, "app", "1");
    let mut file = project(host);
    file["x-updates"] = often();
    file["services"]["web"]["pull_policy"] = json!("always");
    let git = GitServer::start(host.network(), "127.0.0.1");
    git.write("compose.yaml", &file.to_string());
    git.push("Add the project");
    git.follow(host, "shop", "#main", &["--admin"])
        .success("follow");

    let good = publish(&registry, "app", "2");
    wait_deployed(host, &good);
    publish(&registry, "app", "faulty");
    wait_output(host, OUTDATED, "tried and not deployed");

    file["services"]["worker"] = server("app");
    git.write("compose.yaml", &file.to_string());
    git.push("Add a worker");
    wait_deployed(host, "shop_worker");
    let digests = shoal(
        host,
        "project -p shop outdated --format {{.DeployedDigest}}",
    );
    assert_eq!(digests, format!("{good}\n").repeat(3));
    wait_deployed(host, &publish(&registry, "app", "3"));
}

#[test]
fn a_broken_image_is_rolled_back_although_the_leader_is_killed_during_its_checks() {
    let mut host = Host::local();
    let registry = Registry::start(&host, true);
    let good = publish(&registry, "app", "1");
    let mut web = server("app");
    web["command"] = json!([
        "sh",
        "-c",
        "test $$VERSION = bad || echo >/index.html; exec httpd -f -h /"
    ]);
    web["ports"] = json!(["8080:80"]);
    shoal(
        &host,
        &write(
            &host,
            &json!({"x-updates": often(), "services": {"web": web}}),
        ),
    );

    publish(&registry, "app", "bad");
    wait_output(&host, "project -p shop check", "answers 404");
    host.kill_daemon();
    host.start();

    wait_output(&host, "project -p shop sync", "rolled back to deployment 1");
    contains_all(
        &shoal(
            &host,
            "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} shop_web",
        ),
        &[&good],
    );
    shoal(&host, "project -p shop check");
    wait_deployed(&host, &publish(&registry, "app", "2"));
}
