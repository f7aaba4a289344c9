//! Stacks: the same Compose file means the same to `docker stack` and to `shoal stack`.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use cluster_tests::{Host, Output, TaskLine, binary, busybox_tar, docker_archive, fetch, wait_for};
use serde_json::Value;

fn testdata() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/stack")
}

/// Runs `docker` or `shoal` with the words of `line`, in the directory of the files.
fn run(host: &Host, program: &str, line: &str) -> Output {
    let program_path = if program == "shoal" {
        binary()
    } else {
        program.into()
    };
    let mut command: Command = host.in_network(program_path);
    let output = command
        .args(["--host", &host.socket()])
        .args(line.split_whitespace())
        .current_dir(host.path("files"))
        .env("FROM_CLIENT", "client")
        .output()
        .unwrap();
    Output {
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

#[track_caller]
fn done(host: &Host, program: &str, line: &str) -> Output {
    let output = run(host, program, line);
    assert!(output.status.success(), "{program} {line}: {output:?}");
    output
}

fn with_files(host: &Host) {
    fs::create_dir_all(host.path("files/bound")).unwrap();
    for file in fs::read_dir(testdata()).unwrap() {
        let file = file.unwrap();
        let to = Path::new(&host.path("files")).join(file.file_name());
        fs::copy(file.path(), to).unwrap();
    }
}

#[test]
fn shoal_and_docker_print_the_same_stack_config() {
    let host = Host::new().unwrap();
    with_files(&host);
    for files in [
        "-c compose.yml",
        "-c override.yml",
        "-c compose.yml -c override.yml",
        "-c compose.yml,override.yml",
        "-c override.yml -c compose.yml",
        "-c shop.yml",
        "-c edge.yml",
        "-c shop.yml -c edge.yml",
        "-c texts.yml",
        "-c texts.yml --skip-interpolation",
    ] {
        let line = format!("stack config {files}");
        let docker = done(&host, "docker", &line);
        let shoal = done(&host, "shoal", &line);
        assert!(docker.stdout.starts_with("version: \"3.13\"\nservices:\n"));
        // Docker drops the host address of a port, which `shoal stack deploy` honours.
        let lines = shoal.stdout.split_inclusive('\n');
        let shared: String = lines.filter(|line| !line.contains(" host_ip: ")).collect();
        assert_eq!(shared, docker.stdout, "{line}");
    }
}

/// Errors have Docker's text, prefixed with the file and line. Input that `docker compose` accepts
/// is exempt.
#[test]
fn an_error_in_a_compose_file_is_reported_with_its_location() {
    let host = Host::new().unwrap();
    with_files(&host);
    let file = Path::new(&host.path("files")).join("bad.yml");
    for field in [
        "ports: [80, {foo: 1}]",
        "image: 1.1",
        "foo: 1",
        "healthcheck: {interval: x}",
        "image: ${",
        "ulimits: {nofile: {soft: 1}}",
        "ports: [\"x:y\"]",
        "volumes: [{source: x}]",
        "deploy: {replicas: 1.5}",
        "deploy: 5",
    ] {
        fs::write(&file, format!("services:\n  web:\n    {field}\n")).unwrap();
        let line = "stack config -c bad.yml";
        let docker = run(&host, "docker", line);
        let shoal = run(&host, "shoal", line);
        for output in [&docker, &shoal] {
            assert_eq!(output.status.code(), Some(1), "{field}: {output:?}");
        }
        let said = docker.stderr.trim().replace("a integer", "an integer");
        let said = said.as_str();
        // Docker's interpolation errors have the field's path in the middle.
        let said = said
            .strip_prefix("invalid interpolation format for ")
            .and_then(|rest| rest.split_once(": "))
            .map_or(said, |(_, rest)| rest);
        let at = "bad.yml:3: services.web";
        assert!(shoal.stderr.starts_with(at), "{field}: {}", shoal.stderr);
        assert!(
            shoal.stderr.contains(said),
            "{field}: {:?} is not in {:?}",
            said,
            shoal.stderr
        );
    }
    for (text, said) in [
        (
            "services: {a: {image: x, volumes_from: [b]}}",
            "bad.yml:1: services.a.volumes_from is not supported: define a volume",
        ),
        (
            "services: {a: {image: '${NOT_SET:?give it}'}}",
            "bad.yml:1: services.a.image required variable NOT_SET is missing a value: give it",
        ),
        (
            "foo: 1",
            "bad.yml:1: (root) Additional property foo is not allowed",
        ),
        (
            "services:\n  a: {image: x}\n  a: {image: y}",
            "bad.yml:3: mapping key \"a\" already defined",
        ),
        ("[1]", "top-level object must be a mapping"),
        (
            "services: {a: {image: x}}\nvolumes:\n  a: {external: true, driver: x}",
            "bad.yml:3: volumes.a: conflicting parameters \"external\" and \"driver\"",
        ),
        (
            "services: {a: {}}",
            "bad.yml:1: services.a.image: no image specified",
        ),
    ] {
        fs::write(&file, text).unwrap();
        let shoal = run(&host, "shoal", "stack deploy -c bad.yml s");
        assert_eq!(shoal.status.code(), Some(1), "{text}: {shoal:?}");
        assert!(shoal.stderr.contains(said), "{text}: {}", shoal.stderr);
    }
}

#[track_caller]
fn json(host: &Host, line: &str) -> Value {
    let output = done(host, "docker", line);
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{line}: {output:?}"))
}

/// Returns a stack's objects by name, with timestamps removed and IDs replaced by names.
fn objects(host: &Host, stack: &str) -> BTreeMap<String, Value> {
    let mut found = Vec::new();
    let mut names = Vec::new();
    for kind in ["network", "secret", "config", "service"] {
        let label = format!("label=com.docker.stack.namespace={stack}");
        let ids = done(
            host,
            "docker",
            &format!("{kind} ls --quiet --filter {label}"),
        );
        for id in ids.stdout.split_whitespace() {
            let object = json(host, &format!("{kind} inspect {id}"))[0].clone();
            let (id, name, spec) = if kind == "network" {
                let mut spec = object.clone();
                for gone in ["Id", "Created", "Containers", "Peers"] {
                    spec.as_object_mut().unwrap().remove(gone);
                }
                if let Some(options) = spec["Options"].as_object_mut() {
                    options.remove("com.docker.network.driver.overlay.vxlanid_list");
                }
                // A network without an explicit subnet gets a new one each time.
                if object["Name"] == format!("{stack}_front")
                    || object["Name"] == format!("{stack}_default")
                {
                    spec.as_object_mut().unwrap().remove("IPAM");
                }
                (&object["Id"], &object["Name"], spec)
            } else {
                (
                    &object["ID"],
                    &object["Spec"]["Name"],
                    object["Spec"].clone(),
                )
            };
            let name = name.as_str().unwrap().to_owned();
            names.push((id.as_str().unwrap().to_owned(), name.clone()));
            found.push((format!("{kind} {name}"), spec));
        }
    }
    let named = |spec: &Value| {
        let mut text = spec.to_string();
        for (id, name) in &names {
            text = text.replace(id, name);
        }
        serde_json::from_str(&text).unwrap()
    };
    found
        .iter()
        .map(|(key, spec)| (key.clone(), named(spec)))
        .collect()
}

fn gone(host: &Host, stack: &str) {
    wait_for(
        "the stack to go",
        || {
            let label = format!("label=com.docker.stack.namespace={stack}");
            done(
                host,
                "docker",
                &format!("ps --all --quiet --filter {label}"),
            )
            .stdout
        },
        String::is_empty,
    );
}

/// Returns a stack's objects without their allocated subnets.
fn meaning(host: &Host, stack: &str) -> BTreeMap<String, Value> {
    let mut found = objects(host, stack);
    for (key, spec) in &mut found {
        if key.starts_with("network ") {
            spec.as_object_mut().unwrap().remove("IPAM");
        }
    }
    found
}

/// Covers the commonly used service options. It compares only specs, and runs no task.
#[test]
fn the_shoal_and_docker_clis_convert_a_compose_file_to_identical_services() {
    let host = Host::local();
    with_files(&host);
    done(
        &host,
        "docker",
        "network create -d overlay --attachable traefik-public",
    );
    done(&host, "docker", "config create shared_cfg page.html");
    for (stack, count) in [("shop", 5), ("edge", 5)] {
        let deploy = |program: &str| {
            let line = format!("stack deploy --resolve-image never -c {stack}.yml {stack}");
            done(&host, program, &line)
        };
        deploy("docker");
        let first = meaning(&host, stack);
        assert_eq!(first.len(), count, "{first:#?}");
        deploy("shoal");
        assert_eq!(meaning(&host, stack), first);
        done(&host, "docker", &format!("stack rm {stack}"));
        deploy("shoal");
        assert_eq!(meaning(&host, stack), first);
        deploy("docker");
        assert_eq!(meaning(&host, stack), first);
        done(&host, "shoal", &format!("stack rm {stack}"));
    }
}

#[test]
fn redeploying_a_stack_applies_the_changes_in_its_compose_file() {
    let host = Host::local();
    with_files(&host);
    let tar = docker_archive(host.dir(), "busybox:1").unwrap();
    done(
        &host,
        "docker",
        &format!("load --quiet --input {}", tar.display()),
    );
    let write = |text: &str| fs::write(host.path("files/small.yml"), text).unwrap();
    write(
        "services:\n  a: {image: shoal/hello, build: ., restart: always, container_name: x}\n  b: {image: shoal/hello}\n",
    );
    let deployed = done(&host, "shoal", "stack deploy --detach=false -c small.yml s");
    assert!(
        deployed.stdout.contains("Creating network s_default\n"),
        "{deployed:?}"
    );
    assert!(deployed.stdout.contains("converged\n"), "{deployed:?}");
    assert_eq!(
        deployed.stderr,
        "small.yml:2: build has no effect: build the image with shoal build, then set image\n\
         small.yml:2: container_name has no effect: task names are generated\n"
    );
    let policy =
        json(&host, "service inspect s_a")[0]["Spec"]["TaskTemplate"]["RestartPolicy"].clone();
    assert_eq!(policy["Condition"], "any");

    write("services:\n  a: {image: shoal/hello, environment: {N: '2'}}\n");
    let updated = done(
        &host,
        "shoal",
        "stack deploy --prune --detach=false --quiet -c small.yml s",
    );
    assert!(
        updated
            .stdout
            .starts_with("Removing service s_b\nUpdating service s_a (id: "),
        "{updated:?}"
    );
    let env = json(&host, "service inspect s_a")[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"]
        .clone();
    assert_eq!(env, serde_json::json!(["N=2"]));
    assert_eq!(
        done(&host, "docker", "stack services --format {{.Name}} s").stdout,
        "s_a\n"
    );

    for (text, said) in [
        (
            "services: {a: {image: x, networks: [n]}}",
            "undefined network \"n\"",
        ),
        (
            "services: {a: {image: x, secrets: [n]}}",
            "undefined secret \"n\"",
        ),
        (
            "services: {a: {image: x, volumes: ['named:/n']}}",
            "undefined volume \"named\"",
        ),
        (
            "services: {a: {image: x, networks: [not_there]}}\nnetworks: {not_there: {external: true}}",
            "network \"not_there\" is declared as external, but could not be found.",
        ),
        (
            "services: {a: {image: x, deploy: {mode: other}}}",
            "nknown mode: other",
        ),
    ] {
        write(text);
        for program in ["docker", "shoal"] {
            let refused = run(
                &host,
                program,
                "stack deploy --detach=true -c small.yml other",
            );
            assert_eq!(
                refused.status.code(),
                Some(1),
                "{program} {text}: {refused:?}"
            );
            assert!(
                refused.stderr.contains(said),
                "{program} {text}: {refused:?}"
            );
        }
    }
    done(&host, "shoal", "stack rm s other");
    gone(&host, "s");
    names_resolve_within_each_stack(&host);
}

/// Two stacks share a network, and each has a service `app`. The shared network's name sorts first.
fn names_resolve_within_each_stack(host: &Host) {
    done(host, "docker", "network create -d overlay edge");
    let external = "networks: {edge: {external: true}}";
    let shared = "networks: [default, edge]";
    let stacks = [
        (
            "blog",
            format!("services: {{app: {{image: shoal/hello, {shared}}}}}\n{external}"),
        ),
        (
            "shop",
            format!(
                "services:\n  app: {{image: shoal/hello}}\n  \
                 web: {{image: 'busybox:1', command: sleep 100000, stop_grace_period: 0s, {shared}}}\n{external}"
            ),
        ),
    ];
    for (stack, text) in stacks {
        fs::write(host.path("files/small.yml"), text).unwrap();
        let line = "stack deploy --detach --resolve-image never -c small.yml";
        done(host, "shoal", &format!("{line} {stack}"));
    }
    let web = TaskLine {
        id: String::new(),
        node: String::new(),
        slot: 1,
        state: "running".to_owned(),
        desired: "running".to_owned(),
        pid: host.wait_running("shop_web", 1)[0],
    };
    let ask = |name: &str| fetch(&web, &format!("http://{name}/"), "");
    for (name, task) in [
        ("app", "task: shop_app."),
        ("tasks.app", "task: shop_app."),
        ("app.edge", "task: blog_app."),
        ("blog_app", "task: blog_app."),
    ] {
        wait_for(name, || ask(name), |answer| answer.contains(task));
    }
    // Even without running tasks, the name must not resolve to the other stack's service.
    done(host, "docker", "service scale --detach=false shop_app=0");
    let answer = wait_for(
        "the task to stop",
        || ask("app"),
        |answer| !answer.contains("task: shop_app."),
    );
    assert!(!answer.contains("task: "), "{answer}");
    done(host, "shoal", "stack rm shop blog");
    gone(host, "shop");
}

#[test]
fn redeploying_a_stack_replaces_tasks_if_their_image_was_rebuilt() {
    let host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    fs::create_dir_all(host.path("files")).unwrap();
    let file = "services: {app: {image: 'own:1', command: sleep 1000, stop_grace_period: 0s}}\n";
    fs::write(host.path("files/own.yml"), file).unwrap();
    let make = |version: u8| {
        let change = format!("ENV VERSION={version}");
        host.shoal(&[
            "import",
            "--change",
            &change,
            tar.to_str().unwrap(),
            "own:1",
        ]);
    };
    let deploy = || done(&host, "shoal", "stack deploy -c own.yml x");
    let version = |pid: u32| {
        let variables = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap_or_default();
        let version = variables
            .split('\0')
            .find(|text| text.starts_with("VERSION="));
        version.map(str::to_owned)
    };
    make(1);
    deploy();
    let first = host.wait_running("x_app", 1);
    assert_eq!(version(first[0]).as_deref(), Some("VERSION=1"));
    deploy();
    assert_eq!(
        host.wait_running("x_app", 1),
        first,
        "an unchanged task was replaced"
    );
    make(2);
    let changed = "stack deploy --resolve-image changed -c own.yml x";
    let said = done(&host, "shoal", changed).stderr;
    assert!(said.contains("own:1 was rebuilt"), "{said}");
    wait_for(
        "a task of the new image",
        || host.task_pids("x_app").into_iter().find_map(version),
        |version| version.as_deref() == Some("VERSION=2"),
    );
}

mod clients_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_shoal_and_docker_clis_deploy_identical_stacks() {
        let host = Host::local();
        with_files(&host);
        let tar = docker_archive(host.dir(), "busybox:1").unwrap();
        done(
            &host,
            "docker",
            &format!("load --quiet --input {}", tar.display()),
        );

        let deploy = "stack deploy --resolve-image never -c compose.yml reef";
        let by_docker = done(&host, "docker", deploy);
        let first = objects(&host, "reef");
        assert_eq!(first.len(), 8, "{first:#?}");
        let log = &first["service reef_web"]["TaskTemplate"]["LogDriver"];
        assert_eq!(log["Options"]["max-size"], "10m", "{log}");
        let tasks = host.wait_running("reef_web", 2);
        host.wait_running("reef_everywhere", 1);

        // The other client finds nothing to change, and so no task is replaced.
        let again = done(&host, "shoal", deploy);
        assert_eq!(objects(&host, "reef"), first);
        let mut lines: Vec<&str> = again
            .stdout
            .lines()
            .map(|l| l.split(" (").next().unwrap())
            .collect();
        lines.sort_unstable();
        assert_eq!(
            lines,
            [
                "Updating service reef_everywhere",
                "Updating service reef_job",
                "Updating service reef_web"
            ]
        );
        assert!(!again.stderr.contains("future release"), "{again:?}");
        assert_eq!(host.wait_running("reef_web", 2), tasks);

        for list in [
            "stack ls",
            "stack ls --format json",
            "stack services reef",
            "stack services --quiet reef",
            "stack services --filter name=reef_web --format {{.Name}}:{{.Replicas}} reef",
            "stack ps reef",
            "stack ps --no-trunc --filter desired-state=running reef",
            "stack ps nothing",
            "stack services nothing",
        ] {
            wait_for(
                &format!("docker and shoal to agree on {list:?}"),
                || {
                    ["shoal", "docker", "shoal"].map(|program| {
                        let output = run(&host, program, list);
                        (output.status.code(), output.stdout, output.stderr)
                    })
                },
                |[before, docker, after]| docker == before || docker == after,
            );
        }

        let removed = done(&host, "docker", "stack rm reef");
        gone(&host, "reef");
        let by_shoal = done(&host, "shoal", deploy);
        let mut sides = [by_docker.stdout, by_shoal.stdout]
            .map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>());
        for side in &mut sides {
            side.sort();
        }
        assert_eq!(sides[0], sides[1]);
        assert_eq!(objects(&host, "reef"), first);
        host.wait_running("reef_web", 2);
        let removed_by_shoal = done(&host, "shoal", "stack rm --detach=false reef");
        let mut sides = [removed.stdout, removed_by_shoal.stdout]
            .map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>());
        for side in &mut sides {
            side.sort();
        }
        assert_eq!(sides[0], sides[1]);
        assert_eq!(
            run(&host, "shoal", "stack rm reef").stderr,
            "Nothing found in stack: reef\n"
        );
        gone(&host, "reef");
    }
}
