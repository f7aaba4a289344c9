//! The roles `discover` and `read` see no password in a command, a label or a health check.

use std::fs;

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, shoal},
    wait_for,
};

use super::deploy_tokens::manager;

const PROJECT: &str = "
x-labels: &labels
  note: hunter2
  tier: public
  caddy.tls.dns: cloudflare hunter2
  traefik.http.middlewares.unused.headers.customrequestheaders.Authorization: hunter2
  traefik.http.routers.web.rule: Host(`shop.test`)
services:
  web: &web
    image: busybox:1
    entrypoint: [sh, -c, 'sleep 1000; : hunter2']
    command: [hunter2]
    stop_signal: SIGKILL
    labels: *labels
    healthcheck: {test: 'true hunter2', interval: 200ms}
    volumes: ['data:/data']
    deploy: {labels: *labels}
  sick:
    <<: *web
    healthcheck: {test: 'echo hunter2; false', interval: 200ms, retries: 1}
    deploy: {restart_policy: {condition: none}}
  typo:
    <<: *web
    entrypoint: ['redis -a hunter2']
    deploy: {restart_policy: {condition: none}}
networks: {default: {labels: *labels}}
volumes: {data: {labels: *labels}}
configs: {page: {file: stack.yaml, labels: *labels}}
";

fn get(host: &Host, token: &str, path: &str) -> String {
    let mut curl = host.in_network("curl");
    curl.args(["-sSkg", "-H", &format!("Authorization: Bearer {token}")]);
    let output = curl.arg(format!("https://127.0.0.1:2376{path}")).output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[test]
fn no_route_shows_a_password_to_the_roles_that_only_read() {
    let host = manager();
    load_busybox(&host);
    let file = host.path("stack.yaml");
    fs::write(&file, PROJECT).unwrap();
    shoal(
        &host,
        &format!("stack deploy -d --resolve-image never -c {file} shop"),
    );
    shoal(&host, "service update -d --label-add a=b shop_web");
    host.wait_running("shop_web", 1);
    shoal(&host, "commit shop_web.1 copy");
    shoal(&host, "network create --label note=hunter2 local");
    let [discover, read, admin] = ["discover", "read", "admin"].map(|role| {
        let token = shoal(&host, &format!("token create {role} --role {role}"));
        token.trim().to_owned()
    });
    wait_for(
        "the failures",
        || get(&host, &admin, "/tasks"),
        |text| text.contains("unhealthy container: hunter2") && text.contains("not found"),
    );

    for path in [
        "/services",
        "/services/shop_web",
        "/tasks",
        "/containers/json?all=1",
        "/containers/shop_web.1/json",
        "/containers/shop_web.1/top",
        "/images/json",
        "/images/copy/json",
        "/volumes",
        "/volumes/shop_data",
        "/networks",
        "/networks/shop_default",
        "/networks/local",
        "/configs",
        "/events?since=1&until=NOW",
        "/swarm/overview?tables=tasks,services,problems",
    ] {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        let path = path.replace("NOW", &format!("{now:.3}"));
        assert!(get(&host, &admin, &path).contains("hunter2"), "{path}");
        for token in [&discover, &read] {
            let response = get(&host, token, &path);
            assert!(!response.contains("hunter2"), "{path}: {response}");
        }
    }

    for list in [
        "/services",
        "/containers/json",
        "/networks",
        "/volumes",
        "/configs",
    ] {
        let matching = |label| {
            let path = format!(r#"{list}?filters={{"label":["{label}"]}}"#);
            get(&host, &discover, &path)
        };
        contains_all(&matching("tier=public"), &["shop_", "Host(`shop.test`)"]);
        assert!(!matching("note=hunter2").contains("shop_"), "{list}");
    }
}
