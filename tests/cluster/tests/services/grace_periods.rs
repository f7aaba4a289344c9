//! Tasks that are killed at the end of their grace period.

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

#[test]
fn a_kill_is_listed_and_is_a_problem_only_if_the_program_was_stopping() {
    let host = Host::local();
    load_busybox(&host);
    let work = "trap 'sleep 1000' TERM; echo ready; sleep 1000 & wait";
    for (name, option, script, error) in [
        (
            "busy",
            "--init=false",
            work,
            "killed after its grace period",
        ),
        ("wrapped", "--init", work, "killed after its grace period"),
        (
            "deaf",
            "--init=false",
            "echo ready; exec sleep 1000",
            "killed: it ignores its stop signal",
        ),
    ] {
        let create = format!(
            "service create -d --name {name} {option} --stop-grace-period 200ms busybox:1 sh -c"
        );
        host.shoal(&create.split(' ').chain([script]).collect::<Vec<_>>());
        let log = || shoal(&host, &format!("service logs --raw {name}"));
        wait_for("the program's start", log, |log| log == "ready\n");

        shoal(&host, &format!("service update -d --force {name}"));
        let errors = || shoal(&host, &format!("service ps --format {{{{.Error}}}} {name}"));
        wait_for("the kill", errors, |errors| errors.contains(error));
    }

    let problems = || try_shoal(&host, "status --format {{.Kind}}/{{.Object}}").stdout;
    wait_for("the problems", problems, |list| {
        list == "task_killed/busy\ntask_killed/wrapped\n"
    });
    contains_all(
        &try_shoal(&host, "status").stdout,
        &["--stop-grace-period 60s busy"],
    );

    for name in ["busy", "wrapped"] {
        shoal(
            &host,
            &format!("service update -d --stop-grace-period 1s {name}"),
        );
    }
    wait_for("the end of the problems", problems, String::is_empty);
}

#[test]
fn a_deployment_names_the_service_whose_work_it_has_cut_off() {
    let host = &Host::local();
    load_busybox(host);
    let file = host.path("compose.yaml");
    let deploy = |release: u32| {
        let compose = format!(
            "services: {{worker: {{image: 'busybox:1', restart: always, stop_grace_period: 200ms, \
             command: [sh, -c, 'trap \"sleep 1000\" TERM; echo ready {release}; sleep 1000 & wait'], \
             deploy: {{update_config: {{monitor: 200ms, order: stop-first}}}}}}}}"
        );
        std::fs::write(&file, compose).unwrap();
        try_shoal(host, &format!("deploy --yes -p shop -f {file}"))
    };
    deploy(1).success("deploy");
    let log = || shoal(host, "service logs --raw shop_worker");
    wait_for("the program's start", log, |log| log == "ready 1\n");

    let output = deploy(2);
    contains_all(
        &output.stderr,
        &["shop_worker was killed after its grace period"],
    );
    output.success("deploy");
}
