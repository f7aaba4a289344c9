//! Maintenance, error pages, and releases that answer with errors.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, Stdio},
};

use cluster_tests::{
    Host, binary,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use crate::access::deploy_tokens::{Holder, manager};

const COMPOSE: &str = r#"
name: shop
services:
  web:
    image: busybox:1
    environment: {STATUS: "CODE"}
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin && cd /www
        printf '#!/bin/sh\ntest -n "$$QUERY_STRING" && code=%s\nprintf "Status: $${code:-200} X\\r\\n\\r\\nshop"' $$STATUS >cgi-bin/index.cgi
        chmod +x cgi-bin/index.cgi && exec httpd -f
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 100ms}, rollback_config: {monitor: 100ms}}
    x-routes: ["http://shop.localhost:80,share=blog"]
"#;

/// Writes a project that answers requests with a query with `status`, and returns the command that deploys it.
pub(super) fn project(host: &Host, status: u16, rest: &str) -> String {
    let file = host.path("compose.yaml");
    fs::write(&file, COMPOSE.replace("CODE", &status.to_string()) + rest).unwrap();
    format!("deploy --yes -f {file}")
}

/// Returns the responses of the host's router with their heads. `[1-20]` in `path` sends twenty.
pub(super) fn get(host: &Host, path: &str) -> String {
    let url = format!("http://shop.localhost{path}");
    host.network()
        .curl_via([127, 0, 0, 1], &["--no-fail", "--include", &url])
        .stdout
}

/// Starts a deployment, and returns when it watches the error rate.
pub(super) fn watching(host: &Host, line: &str) -> Child {
    let mut command = host.in_network(binary());
    command
        .args(["--host", &host.socket()])
        .args(line.split(' '));
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();

    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    let watches = lines.any(|line| line.unwrap().starts_with("Watching the error rate"));
    assert!(watches, "{:?}", child.wait_with_output());
    child
}

/// Returns the exit status and the remaining output.
pub(super) fn finish(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().unwrap();
    (
        output.status.code(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[test]
fn maintenance_covers_one_stack_and_survives_its_deployments() {
    let host = &manager();
    load_busybox(host);
    let ci = Holder::new(host, "ci", &[]);
    let switch = |words: &str| ci.shoal(&format!("project -p shop maintenance {words}"));
    refused(&switch("on"), "not deployed");
    shoal(host, &project(host, 200, "    ports: ['8080:80']"));
    shoal(
        host,
        "service create -d --name blog_web --label com.docker.stack.namespace=blog \
         --route http://shop.localhost/blog:80 shoal/hello",
    );
    let tasks = host.task_pids("shop_web");

    refused(&ci.shoal("project -p blog maintenance on"), "access denied");
    refused(
        &ci.shoal("project -p blog maintenance off"),
        "access denied",
    );
    contains_all(
        &switch("on --allow office").stderr,
        &["expected an IP address"],
    );
    refused(
        &switch(&format!("on --message {}", "x".repeat(1001))),
        "at most 1000",
    );
    let on = switch("on --message <soon>");
    contains_all(&on.stderr, &["port 8080/tcp of shop_web stays open"]);
    on.success("maintenance on");
    contains_all(&get(host, "/"), &[" 503 ", "no-store", "&lt;soon&gt;"]);
    contains_all(&get(host, "/blog"), &[" 200 "]);
    contains_all(&shoal(host, "status --stack shop"), &["is in maintenance"]);

    let pages = "    ports: ['8080:80']\nx-error-pages: {maintenance: own.html}";
    let deploy = project(host, 200, pages);
    refused(&try_shoal(host, &deploy), "x-error-pages.maintenance");
    fs::write(host.path("own.html"), "Closed: {{message}}").unwrap();
    contains_all(
        &shoal(host, &deploy),
        &["x-error-pages.maintenance: new content", "in maintenance"],
    );
    wait_for(
        "the page",
        || get(host, "/"),
        |page| page.ends_with("Closed: &lt;soon&gt;"),
    );
    shoal(host, "deploy -p shop --rollback --yes");
    wait_for(
        "the default page",
        || get(host, "/"),
        |page| page.contains("Down for maintenance"),
    );

    for (words, status) in [
        ("on --allow 127.0.0.0/8", " 200 "),
        ("on", " 503 "),
        ("off", " 200 "),
    ] {
        switch(words).success(words);
        contains_all(&get(host, "/"), &[status]);
    }
    assert_eq!(host.task_pids("shop_web"), tasks);
}

#[test]
fn a_failing_release_is_rolled_back_or_reported() {
    let host = &Host::new()
        .unwrap()
        .with_args(&["--usage-interval", "1"])
        .into_local();
    load_busybox(host);
    shoal(host, &project(host, 200, ""));
    get(host, "/?[1-30]");

    let deployment = watching(host, &project(host, 500, "x-auto-rollback: true"));
    get(host, "/?[1-20]");
    let (code, text) = finish(deployment);
    contains_all(
        &text,
        &["20 of 20 requests", "back at their previous versions"],
    );
    assert_eq!(code, Some(1));
    wait_for(
        "the old version",
        || get(host, "/?cart"),
        |page| page.contains(" 200 "),
    );
    contains_all(
        &shoal(host, "project -p shop history --format json"),
        &["Automatic rollback"],
    );

    let unverified = try_shoal(host, &project(host, 500, "x-auto-rollback: {monitor: 1s}"));
    contains_all(&unverified.stderr, &["is not verified: no requests"]);
    unverified.success("deploy");
    get(host, "/?[1-20]");
    let status = || try_shoal(host, "status --stack shop").stdout;
    let rollback = "deploy --rollback 1 --project-name shop";
    wait_for("the problem", status, |text| text.contains(rollback));
    let overview = host.api("GET", "/swarm/overview?tables=services", None);
    assert!(
        overview["Services"][0]["Traffic"]["P95Milliseconds"].as_f64() > Some(0.0),
        "{overview}"
    );

    shoal(host, &format!("{rollback} --yes"));
    get(host, "/?[1-10]");
    wait_for("the problem to end", status, |text| {
        text.contains("No problems")
    });
}
