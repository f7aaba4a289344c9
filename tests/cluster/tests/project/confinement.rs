//! What the previews of one token can reach.

use std::process::Command;

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal},
    wait_for,
};

use super::{
    one_off::Background,
    previews::{Job, deploy},
};

const COMPOSE: &str = r"services:
  web:
    build:
      dockerfile_inline: |
        FROM busybox:1
        RUN --mount=type=cache,target=/c cat /proc/sys/kernel/random/uuid >>/c/id && cp /c/id /id
    image: 127.0.0.1:1/${COMPOSE_PROJECT_NAME}
    command: sh -c 'echo logged-$$WORD; exec httpd -f -h /'
    environment: {WORD: '${WORD:-unset}'}
    restart: always
    stop_grace_period: 0s
    secrets: [key]
    x-routes: ['http://${COMPOSE_PROJECT_NAME}.localhost:80']
    deploy: {update_config: {monitor: 100ms}}
secrets: {key: {file: compose.yaml}}
";

#[test]
fn previews_share_no_secrets_variables_images_or_caches() {
    let host = &Host::local();
    let job = Job::enable(host, "--stack pr-* --stack-expires 1d");
    let project = |line: &str| job.ok(host, &format!("project -p {line}"));
    project("pr-1 env set WORD=first");
    for stack in ["pr-1", "pr-2"] {
        job.ok(host, &deploy(host, stack, COMPOSE));
    }

    // A shared layer or cache mount would contain the first build's ID.
    let id = project("pr-1 run web cat /id");
    assert!(!project("pr-2 run web cat /id").contains(&id));
    assert_eq!(project("pr-1 logs --no-log-prefix"), "logged-first\n");
    assert_eq!(project("pr-2 logs --no-log-prefix"), "logged-unset\n");

    let command = job.command(host, "project -p pr-1 forward web 8080:80");
    let forward = Background::spawn(command, host.path("forward.log"), "Ctrl-C");
    assert_eq!(host.get("http://127.0.0.1:8080/id").unwrap(), id);
    drop(forward);
    project("pr-1 maintenance on");
    for (stack, status) in [("pr-1", " 503"), ("pr-2", " 200")] {
        let url = format!("http://{stack}.localhost/id");
        let response = host
            .network()
            .curl_via([127, 0, 0, 1], &["--no-fail", "--include", &url]);
        contains_all(&response.stdout, &[status]);
    }

    assert_borrowing_fails(host, &job);
    assert_commands_are_confined(host, &job);

    let has_log = || {
        let mut grep = Command::new("grep");
        grep.args(["-rqs", "-D", "skip", "logged-first", &host.data_root()]);
        grep.status().unwrap().success()
    };
    assert!(has_log());
    assert_eq!(project("pr-1 env ls -q"), "WORD\n");
    project("pr-1 rm --volumes --yes");
    assert!(!project("pr-1 env ls -q").contains("WORD"));
    wait_for("the log's removal", has_log, |found| !found);
    contains_all(&project("pr-2 logs"), &["logged-unset"]);
}

fn assert_borrowing_fails(host: &Host, job: &Job) {
    let service = host.json(&["service", "inspect", "pr-1_web"]);
    let spec = &service[0]["Spec"]["TaskTemplate"]["ContainerSpec"];
    for secret in spec["Secrets"].as_array().unwrap() {
        let name = secret["SecretName"].as_str().unwrap();
        let text = COMPOSE.replace(
            "file: compose.yaml",
            &format!("name: '{name}', external: true"),
        );
        refused(&job.run(host, &deploy(host, "pr-2", &text)), name);
    }

    // Only its own stack finds the image. Another one must ask the registry.
    let text = COMPOSE.replace("busybox:1", "127.0.0.1:1/pr-1");
    refused(&job.run(host, &deploy(host, "pr-2", &text)), "127.0.0.1:1");
    job.ok(host, &deploy(host, "pr-1", &text));
}

fn assert_commands_are_confined(host: &Host, job: &Job) {
    let text = "services: {web: {image: 'busybox:1', command: httpd -f -p 81, network_mode: host, \
                stop_grace_period: 0s, deploy: {update_config: {monitor: 100ms}}}}";
    shoal(
        host,
        &format!("{} --expires 1h", deploy(host, "pr-3", text)),
    );
    shoal(host, &deploy(host, "shop", COMPOSE));

    let lines = [
        "env set A=1",
        "run web true",
        "forward web 0:81",
        "env ls",
        "logs",
        "maintenance on",
    ];
    for (stack, count, message) in [("shop", 6, "does not match"), ("pr-3", 3, "--allow")] {
        for line in &lines[..count] {
            refused(
                &job.run(host, &format!("project -p {stack} {line}")),
                message,
            );
        }
    }
}
