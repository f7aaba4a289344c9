//! The route options for logins, headers, rates and the catch-all host, from a Compose file to curl.

use std::{fs, net::Ipv4Addr};

use cluster_tests::{
    Host, field,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

use crate::routing::commands::wait_ready;

const LOCAL: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// `app` sorts before `login`, but must be created after it.
const FILE: &str = r#"
services:
  app:
    image: shoal/hello
    x-routes:
      - 'app.test:80,allow-http,hsts,compress,forward-auth=login/verify,header="X-List: a, auth=b"'
      - 'http://*:80,rate=1/h'
  login:
    image: shoal/hello
    x-routes: ['http://login.test:80,allow=192.0.2.99']
"#;

#[test]
fn the_router_enforces_route_options() {
    let host = Host::local();
    let (file, network) = (host.path("compose.yaml"), host.network());
    let deploy = format!("stack deploy -d -c {file} shop");
    fs::write(&file, FILE.replace("login/verify", "login:81/verify")).unwrap();
    refused(&try_shoal(&host, &deploy), "has no route to port 81");
    assert_eq!(shoal(&host, "service ls -q"), "");

    fs::write(&file, FILE).unwrap();
    shoal(&host, &deploy);
    wait_ready(&host, 3);
    let secure = network.wait_routed(LOCAL, &["-ik", "https://app.test/a"]);
    contains_all(
        &secure,
        &[
            "x-list: a, auth=b",
            "strict-transport-security: max-age=31536000",
        ],
    );
    let plain = network.wait_routed(LOCAL, &["http://app.test/a"]);
    assert_eq!(field(&plain, "path"), Some("/a"), "{plain}");
    let error = |url: &str| network.curl_via(LOCAL, &[url]).stderr;
    wait_for(
        "the rate limit",
        || error("http://other.test/"),
        |error| error.contains("429"),
    );

    shoal(&host, "service rm shop_login");
    wait_for(
        "the refusal",
        || error("http://app.test/"),
        |error| error.contains("503"),
    );
    contains_all(
        &shoal(&host, "route ls"),
        &["forward-auth= needs service shop_login"],
    );
    shoal(&host, "service update -d --label-add tier=front shop_app");
}

#[test]
fn a_route_does_not_confuse_authentication_services_with_similar_names() {
    let host = Host::local();
    for (stack, name, route) in [
        ("sso", "sso_login", "a.test:80"),
        ("shop_sso", "shop_sso_login", "b.test:80"),
        ("shop", "shop_app", "c.test:80,forward-auth=sso_login"),
    ] {
        let flags = format!("--label com.docker.stack.namespace={stack} --route http://{route}");
        shoal(
            &host,
            &format!("service create -d --name {name} {flags} shoal/hello"),
        );
    }

    shoal(&host, "service rm sso_login");
    contains_all(&shoal(&host, "route ls"), &["needs service sso_login"]);
}

#[test]
fn adding_a_route_leaves_the_task_template_unchanged() {
    let host = Host::local();
    let unsorted =
        "--mount src=bb,dst=/b --mount src=aa,dst=/a --ulimit nproc=99 --ulimit nofile=99";
    shoal(
        &host,
        &format!("service create -d --name web --replicas 0 {unsorted} shoal/hello"),
    );
    let template = || {
        host.shoal(&[
            "service",
            "inspect",
            "-f",
            "{{json .Spec.TaskTemplate}}",
            "web",
        ])
    };
    let before = template();

    shoal(&host, "service update -d --route-add http://a.test:80 web");
    assert_eq!(template(), before);
}

#[test]
fn a_stack_shares_the_middleware_of_its_login_service() {
    let host = Host::local();
    let text = "
services:
  app:
    image: shoal/hello
    deploy:
      labels:
        traefik.http.routers.app.rule: Host(`app.test`)
        traefik.http.routers.app.middlewares: sso@swarm
  login:
    image: shoal/hello
    deploy:
      labels:
        traefik.http.routers.login.rule: Host(`login.test`)
        traefik.http.middlewares.sso.forwardAuth.address: http://login/verify
";
    let file = host.path("compose.yaml");
    fs::write(&file, text).unwrap();
    let deploy = format!("stack deploy -d -c {file} shop");

    // A real Traefik gets the labels as they were written.
    shoal(&host, &deploy);
    assert!(!shoal(&host, "service inspect shop_app").contains("/verify"));

    shoal(&host, "router update --traefik-labels");
    shoal(&host, &deploy);
    host.network().wait_routed(LOCAL, &["http://app.test/"]);

    shoal(&host, "service rm shop_login");
    contains_all(&shoal(&host, "route ls"), &["needs service shop_login"]);
}
