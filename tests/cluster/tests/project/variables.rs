//! `shoal project env`.

use std::fs;

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
};
use serde_json::json;

use super::previews::Job;
use crate::access::deploy_tokens::{Holder, manager};

const COMPOSE: &str = r#"
name: shop
x-fast: &fast
  image: busybox:1
  restart: always
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 300ms}, rollback_config: {monitor: 100ms}}
services:
  web:
    <<: *fast
    command: sh -c 'test -z "$$BROKEN" && exec sleep 1000'
    env_file: .env
    environment: ["URL=db://app:${PW:?}@db", "LEVEL=${LEVEL:-info}"]
    healthcheck: {test: 'test "$$URL" = db://app:$$PW@db', interval: 100ms}
    pre_start: [{command: sh -c 'echo migrated with $$PW'}]
  db:
    <<: *fast
    command: sleep 1000
    environment: [PW]
    secrets: [password]
    volumes: ['data:/data']
volumes: {data: }
secrets: {password: {environment: PW}}
"#;

/// Runs a command on the project in the host's directory, and returns both outputs.
pub(super) fn run(host: &Host, line: &str) -> String {
    let (command, rest) = line.split_once(' ').unwrap();
    let output = try_shoal(
        host,
        &format!("{command} -f {} {rest}", host.path("compose.yaml")),
    );
    let text = format!("{}{}", output.stdout, output.stderr);
    eprintln!("$ shoal {line}\n{text}");
    output.success(line);
    text
}

#[test]
fn an_included_project_and_the_main_one_keep_their_own_stored_values() {
    let host = &Host::local();
    load_busybox(host);
    let idle = "image: 'busybox:1', command: sleep 1000, restart: always, stop_grace_period: 0s, \
                deploy: {update_config: {monitor: 100ms}}";
    let services =
        format!("web: {{{idle}, env_file: .env}}, job: {{{idle}, environment: {{PW: '${{PW}}'}}}}");
    fs::create_dir(host.path("wiki")).unwrap();
    for (name, text) in [
        (
            "compose.yaml",
            format!("{{name: shop, include: [wiki/a.yaml], services: {{{services}}}}}"),
        ),
        (
            "wiki/a.yaml",
            format!("services: {{wiki: {{{idle}, env_file: .env}}}}"),
        ),
        (".env", "PW=main\nPAYMENT=main".to_owned()),
        ("wiki/.env", "PW=wiki\nTOKEN=wiki".to_owned()),
    ] {
        fs::write(host.path(name), text).unwrap();
    }
    run(host, "deploy --yes --no-check");

    for file in [".env", "wiki/.env"] {
        run(
            host,
            &format!("project env set --from-file {}", host.path(file)),
        );
        let plan = run(host, "deploy --plan");
        assert!(!plan.contains("no longer in"), "{plan}");
        for (service, own, other) in [
            ("web", "main", "wiki"),
            ("job", "main", "wiki"),
            ("wiki", "wiki", "main"),
        ] {
            let variables = run(host, &format!("project exec {service} env"));
            contains_all(&variables, &[&format!("PW={own}\n")]);
            let mut values = variables.lines().filter_map(|line| line.split_once('='));
            assert!(values.all(|(_, value)| value != other), "{variables}");
        }
    }
}

#[test]
fn the_variables_of_an_included_project_are_not_stored_for_the_main_one() {
    let host = &Host::local();
    load_busybox(host);
    let service = "{image: 'busybox:1', command: sleep 1000, restart: always, stop_grace_period: 0s, \
                   deploy: {update_config: {monitor: 100ms}}, environment: {PW: '${PW:-main}'}}";
    let file = host.path("compose.yaml");
    fs::create_dir(host.path("wiki")).unwrap();
    let main = format!("{{name: shop, include: [wiki/a.yaml], services: {{web: {service}}}}}");
    fs::write(&file, main).unwrap();
    fs::write(
        host.path("wiki/a.yaml"),
        format!("services: {{wiki: {service}}}"),
    )
    .unwrap();
    fs::write(host.path("wiki/.env"), "PW=wiki").unwrap();
    run(host, "deploy --yes --no-check");

    // As in Compose, the main project's value also applies to the included one.
    let import = format!("env set --from-file {}", host.path("wiki/.env"));
    fs::write(host.path(".env"), "PW=main").unwrap();
    let skipped = run(host, &format!("project {import} --service wiki"));
    contains_all(&skipped, &["Skipping PW"]);
    assert_eq!(run(host, "project env ls --quiet"), "");
    fs::remove_file(host.path(".env")).unwrap();

    let output = try_shoal(host, &format!("project -f {file} {import}"));
    cluster_tests::line::refused(&output, "pass --service wiki");
    run(host, &format!("project {import} --service wiki"));

    fs::remove_file(host.path("wiki/.env")).unwrap();
    run(host, "deploy --yes --no-check");
    for (service, own) in [("web", "PW=main\n"), ("wiki", "PW=wiki\n")] {
        contains_all(&run(host, &format!("project exec {service} env")), &[own]);
    }
}

#[test]
fn a_deployment_does_not_guess_whether_compose_file_applies() {
    let host = &Host::local();
    load_busybox(host);
    for (name, text) in [
        (
            "compose.yaml",
            "{name: shop, services: {web: {image: 'busybox:1'}}}",
        ),
        ("live.yaml", "services: {worker: {image: 'busybox:1'}}"),
        (".env", "COMPOSE_FILE=compose.yaml:live.yaml"),
    ] {
        fs::write(host.path(name), text).unwrap();
    }
    let plan = |flags: &[&str]| {
        let mut command = host.in_network(cluster_tests::binary());
        command
            .current_dir(host.dir())
            .env("SHOAL_HOST", host.socket());
        command
            .args(["deploy", "--plan"])
            .args(flags)
            .output()
            .unwrap()
    };

    let refusal = plan(&[]);
    assert!(!refusal.status.success(), "{refusal:?}");
    let fixes = [
        "--file compose.yaml --file live.yaml",
        "pass --file compose.yaml\n",
    ];
    contains_all(&String::from_utf8_lossy(&refusal.stderr), &fixes);
    let chosen = plan(&["--file", "compose.yaml"]);
    contains_all(&String::from_utf8_lossy(&chosen.stdout), &["web"]);
}

#[test]
fn stored_variables_replace_the_env_file_and_stay_hidden() {
    let host = &Host::local();
    load_busybox(host);
    let env_file = host.path(".env");
    fs::write(host.path("compose.yaml"), COMPOSE).unwrap();
    fs::write(&env_file, "PW=first-password\nEMPTY=").unwrap();
    run(host, "deploy --yes");
    let database = host.wait_running("shop_db", 1);

    run(
        host,
        &format!("project env set --from-file {env_file} LEVEL=debug"),
    );
    assert_eq!(host.wait_running("shop_db", 1), database);
    contains_all(&run(host, "deploy --plan"), &["No changes"]);

    let mut shown = run(host, "project env set PW=hunter{{.Task.ID}}$x");
    assert!(!shown.contains("pre-start"), "{shown}");
    contains_all(
        &run(host, "project exec web env"),
        &[
            "URL=db://app:hunter{{.Task.ID}}$x@db\n",
            "EMPTY=\n",
            "LEVEL=debug\n",
        ],
    );
    assert_eq!(
        run(host, "project exec db cat /run/secrets/password"),
        "hunter{{.Task.ID}}$x"
    );
    contains_all(
        &run(host, "deploy --plan"),
        &["No changes", "other values of PW,"],
    );

    fs::remove_file(env_file).unwrap();
    let env = |line: &str| try_shoal(host, &format!("project -p shop env {line}"));
    refused(&env("set BROKEN=1 LEVEL=other"), "as they were before");
    refused(&env("unset PW"), "needs a value of PW");
    refused(&env("unset LEVL"), "Did you mean LEVEL?");
    refused(&env("set --service wbe A=1"), "has no service");
    assert_eq!(run(host, "project env ls -q"), "EMPTY\nLEVEL\nPW\n");
    contains_all(&run(host, "deploy --plan"), &["No changes"]);

    fs::write(
        host.path("compose.yaml"),
        COMPOSE.replace("migrated", "upgraded"),
    )
    .unwrap();
    contains_all(&run(host, "deploy --yes"), &["upgraded with "]);
    shown += &run(host, "project env ls");
    shown += &run(host, "project history --format json");
    shown += &shoal(host, "service inspect shop_web shop_db");
    shown += &shoal(host, "audit");
    for container in shoal(host, "ps -q").lines() {
        shown += &shoal(host, &format!("inspect {container}"));
    }
    contains_all(
        &shown,
        &["env set PW", "PW=${stored:PW}", "upgraded with ******"],
    );
    assert!(!(shown + &host.log()).contains("hunter"));
}

#[test]
fn a_tokens_variables_reach_only_services_it_may_update() {
    let host = &manager();
    let (ci, file) = (Holder::new(host, "ci", &[]), host.path("compose.yaml"));
    let service = "{image: shoal/hello, cap_add: [NET_ADMIN], deploy: {replicas: 0}}";
    fs::write(&file, format!("name: shop\nservices: {{web: {service}}}")).unwrap();

    refused(&ci.shoal("project -p blog env ls"), "access denied");
    for route in ["check", "update"] {
        let body = json!({"Changes": [{"Spec": {"Name": "A"}, "Value": "1"}]});
        let response = ci.post(&format!("/swarm/variables/{route}?stack=blog"), &body);
        assert!(response.ends_with(" 403"), "{response}");
    }

    ci.shoal("project -p shop env set --plain A=chosen")
        .success("set");
    assert!(!run(host, "project env ls").contains("chosen"));
    refused(
        &try_shoal(host, &format!("deploy --yes -f {file}")),
        "was set by a deploy token",
    );
    run(host, "project env set A=chosen");
    run(host, "deploy --yes");

    for line in ["set B=1", "set --stage A=2", "unset --stage A"] {
        refused(
            &ci.shoal(&format!("project -p shop env {line}")),
            "access denied",
        );
    }
    contains_all(&run(host, "deploy --plan"), &["No changes"]);
}

#[test]
fn only_previews_get_the_variables_of_their_pattern() {
    let host = &Host::local();
    let (job, file) = (
        Job::enable(host, "--stack pr-* --stack-expires 1d"),
        host.path("compose.yaml"),
    );
    fs::write(
        &file,
        "services: {web: {image: busybox:1, deploy: {replicas: 0}}}",
    )
    .unwrap();
    run(host, "project -p pr-* env set KEY=test");

    job.ok(host, &format!("deploy --yes -f {file} -p pr-1"));
    run(host, "deploy --yes -p pr-2 --expires 1h");
    run(host, "deploy --yes -p pr-production");
    for (stack, has_key) in [("pr-1", true), ("pr-2", true), ("pr-production", false)] {
        let spec = shoal(host, &format!("service inspect {stack}_web"));
        assert_eq!(spec.contains("${stored:KEY}"), has_key, "{stack}");
    }

    refused(
        &job.run(host, "project -p pr-* env set KEY=other"),
        "access denied",
    );
    job.ok(host, "project -p pr-1 env set KEY=own");
    job.ok(host, "project -p pr-1 env unset KEY --accept secret:KEY");
    job.ok(host, "stack rm --volumes --yes pr-1");
    assert_eq!(run(host, "project -p pr-* env ls -q"), "KEY\n");
}

#[test]
fn a_clone_is_not_taken_for_a_new_project() {
    let host = &Host::local();
    load_busybox(host);
    let file = host.path("blog-main/compose.yaml");
    fs::create_dir(host.path("blog-main")).unwrap();
    fs::write(
        &file,
        "services: {web: {image: busybox:1, deploy: {replicas: 0}}}",
    )
    .unwrap();
    shoal(host, &format!("deploy --yes -f {file} -p blog"));

    let project = |line: &str| try_shoal(host, &format!("project -f {file} {line}"));
    refused(&project("ps"), "--project-name blog?");
    refused(&project("env set A=1"), "blog has its services");
    assert!(
        !project("-p blog env set --stage A=1")
            .success("stage")
            .contains("Deployed")
    );
}

#[test]
fn a_generated_value_replaces_no_other_and_is_never_printed() {
    let host = &Host::local();
    load_busybox(host);
    fs::write(host.path("compose.yaml"), COMPOSE).unwrap();
    fs::write(host.path(".env"), "FROM_FILE=kept").unwrap();
    let generate = |names: &str| run(host, &format!("project env set --generate {names}"));

    let mut shown = std::thread::scope(|scope| {
        let racers = [(); 3].map(|()| scope.spawn(|| generate("PW")));
        racers.map(|racer| racer.join().unwrap()).concat()
    });
    run(host, "deploy --yes");
    let password = run(host, "project exec db cat /run/secrets/password");
    assert_eq!(password.len(), 64);

    shown += &generate("PW KEY");
    contains_all(&shown, &["PW keeps its stored value", "Set variable KEY"]);
    for (names, error) in [("FROM_FILE", "replaces no value"), ("A=b", "only names")] {
        let line = format!("project -p shop env set --generate {names}");
        refused(&try_shoal(host, &line), error);
    }

    let environment = run(host, "project exec web env");
    contains_all(&environment, &[&format!("PW={password}"), "FROM_FILE=kept"]);
    let key = environment
        .lines()
        .find_map(|line| line.strip_prefix("KEY="));
    shown += &run(host, "project history --format json");
    assert!(
        !shown.contains(&password) && !shown.contains(key.unwrap()),
        "{shown}"
    );
}
