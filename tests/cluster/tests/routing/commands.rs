//! Routes as users define and inspect them: flags, `x-routes`, Traefik's labels, `route ls` and `router`.

use std::{fs, net::Ipv4Addr};

use cluster_tests::{
    Cluster, Host, field,
    line::{contains_all, docker, refused, shoal, try_shoal},
    wait_for,
};

const CREATE: &str = "service create -d --stop-grace-period 0s";
const LOCAL: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// The user `ann` with the password `sesame`.
const USERS: &str = "ann:$2b$04$ZcSncQZui/uWIIVlkeQyr.llNhH365n4rCppf2j6aya4IYiDM03YG\n";

/// Waits until all routes are ready.
#[track_caller]
pub(crate) fn wait_ready(host: &Host, count: usize) {
    let states = || shoal(host, "route ls --format {{.Status}}{{.Reasons}}");
    wait_for("ready routes", states, |states| {
        *states == "ready\n".repeat(count)
    });
}

/// Saves the local CA's certificate, and returns its path.
pub(crate) fn save_ca(host: &Host) -> String {
    let path = host.path("router-ca.pem");
    fs::write(&path, shoal(host, "router ca")).unwrap();
    path
}

#[test]
fn a_service_can_be_given_http_routes_on_the_command_line() {
    let cluster = Cluster::formed(1, 1);
    let (host, client, worker) = (cluster.host(0), cluster.client(), cluster.addr(1));
    refused(&try_shoal(host, "router ca"), "no local CA yet");
    shoal(host, "router update --access-log");
    shoal(
        host,
        &format!("{CREATE} --name web --route web.test:81 shoal/hello"),
    );
    wait_for(
        "the reason",
        || shoal(host, "route ls"),
        |table| table.contains("waiting") && table.contains("port 81"),
    );
    shoal(
        host,
        "service update -d --route-add web.test:80 --route-add web.test/api:80,strip web",
    );
    wait_ready(host, 2);
    contains_all(
        &shoal(host, "route ls"),
        &["https://web.test/api", "1/1", "(local)"],
    );

    let ca = save_ca(host);
    for (flag, version) in [("--http1.1", "1.1"), ("--http2", "2")] {
        let follow = [
            "--cacert",
            &ca,
            flag,
            "-L",
            "-w",
            "%{http_version} %{url_effective}",
        ];
        let body = client.wait_routed(worker, &[&follow[..], &["http://web.test/api/x"]].concat());
        assert_eq!(field(&body, "path"), Some("/x"), "{body}");
        assert!(
            body.ends_with(&format!("\n{version} https://web.test/api/x")),
            "{body}"
        );
    }
    let logged = |log: &String| {
        log.lines()
            .any(|l| l.starts_with("node2 | {") && l.contains("/api/x"))
    };
    wait_for(
        "the worker's access log",
        || shoal(host, "router logs"),
        logged,
    );
    assert_eq!(shoal(host, "router logs --tail 1 node2").lines().count(), 1);
    let events = shoal(
        host,
        "events --since 10m --until 0s --filter type=certificate",
    );
    contains_all(&events, &["certificate issue", "name=web.test"]);

    let other = format!("{CREATE} --name other --route web.test/other:80 shoal/hello");
    refused(&try_shoal(host, &other), "service web");
    let no_port = format!("{CREATE} --label shoal.route=other.test shoal/hello");
    refused(
        &try_shoal(host, &no_port),
        "invalid shoal.route: the route has no port",
    );
    refused(
        &try_shoal(host, "router update --trusted-proxy nowhere"),
        "nowhere",
    );

    // The docker CLI keeps the routes, and a rollback restores one.
    docker(host, "service update -d --label-add tier=front web");
    shoal(host, "service update -d --route-rm web.test/api web");
    assert_eq!(shoal(host, "route ls -q"), "https://web.test\n");
    shoal(host, "service rollback -d web");
    assert_eq!(
        shoal(host, "route ls -q --filter service=web")
            .lines()
            .count(),
        2
    );
    assert_eq!(shoal(host, "route ls -q --filter host=other.test"), "");

    shoal(host, "router update --nodes node.role==worker");
    let format = "{{.Spec.AccessLog}}{{range .Nodes}}/{{.Hostname}}{{end}}";
    assert_eq!(
        host.shoal(&["router", "inspect", "-f", format]),
        "true/node2\n"
    );
}

#[test]
fn a_compose_file_can_define_routes_with_traefik_labels_or_the_x_routes_key() {
    let host = Host::local();
    let file = host.path("compose.yaml");
    let deploy = format!("stack deploy -d -c {file}");
    fs::write(host.path("users"), USERS).unwrap();
    let write = |more_labels: &str| {
        let text = format!(
            "services:
  admin:
    image: shoal/hello
    x-routes: ['http://admin.test:80,auth=users']
  web:
    image: shoal/hello
    deploy:
      labels:
        - traefik.enable=true
        - traefik.http.routers.plain.rule=Host(`web.test`) && PathPrefix(`/app`)
        - traefik.http.routers.plain.entrypoints=web
        - traefik.http.routers.plain.middlewares=https-redirect
        - traefik.http.routers.web.rule=Host(`web.test`) && PathPrefix(`/app`)
        - traefik.http.routers.web.entrypoints=websecure
        - traefik.http.routers.web.tls.certresolver=le
        - traefik.http.routers.web.middlewares=strip
        - traefik.http.middlewares.strip.stripprefix.prefixes=/app
        - traefik.http.services.web.loadbalancer.server.port=80
        {more_labels}
secrets:
  users: {{file: users}}
"
        );
        fs::write(&file, text).unwrap();
    };
    write("");
    let plan = shoal(&host, &format!("{deploy} --plan shop"));
    contains_all(
        &plan,
        &["Create service shop_admin\n  route: + http://admin.test:80,auth=shop_users\n"],
    );
    shoal(&host, &format!("{deploy} shop"));
    assert_eq!(
        shoal(&host, "route ls -q --filter stack=shop"),
        "http://admin.test\n"
    );
    let network = host.network();
    network.wait_routed(LOCAL, &["-u", "ann:sesame", "http://admin.test/"]);
    contains_all(
        &network.curl_via(LOCAL, &["http://admin.test/"]).stderr,
        &["401"],
    );
    refused(&try_shoal(&host, &format!("{deploy} copy")), "stack shop");
    assert_eq!(shoal(&host, "stack ls --format {{.Name}}"), "shop\n");

    let enabled = try_shoal(&host, "router update --traefik-labels");
    contains_all(
        &enabled.stderr,
        &["service shop_web gets its routes at its next update"],
    );
    let login = "traefik.http.middlewares.login.forwardauth.address";
    write(&format!("- {login}=https://login.test"));
    refused(&try_shoal(&host, &format!("{deploy} shop")), login);
    write("");
    shoal(&host, &format!("{deploy} shop"));
    wait_ready(&host, 2);
    let body = network.wait_routed(
        LOCAL,
        &["--cacert", &save_ca(&host), "-L", "http://web.test/app/x"],
    );
    assert_eq!(field(&body, "path"), Some("/x"), "{body}");
    for (flags, warning) in [
        (
            "--label-add traefik.http.middlewares.a.ipallowlist.sourcerange=::1 \
             --label-add traefik.http.routers.web.middlewares=a",
            "does not protect /app.php",
        ),
        ("--route-add web.test:80", "middlewares have no effect"),
    ] {
        let updated = try_shoal(&host, &format!("service update -d {flags} shop_web"));
        contains_all(&updated.stderr, &[warning]);
    }
}

#[test]
fn the_cli_explains_what_is_wrong_with_a_misconfigured_route() {
    let host = Host::local();
    let file = host.path("compose.yaml");
    for (keys, message) in [
        ("x-routes: [a.test:80,strip]", "quote each route"),
        ("x-route: [a.test:80]", "x-route has no effect"),
        ("labels: {shoal.route: 'a.test:80'}", "use x-routes"),
    ] {
        fs::write(
            &file,
            format!("services:\n  a: {{image: shoal/hello, {keys}}}\n"),
        )
        .unwrap();
        let planned = try_shoal(&host, &format!("stack deploy --plan -c {file} shop"));
        contains_all(&planned.stderr, &[message]);
    }

    shoal(&host, "router update --acme-directory https://127.0.0.1:1/");
    shoal(
        &host,
        &format!("{CREATE} --replicas 0 --route *.a.example:80 shoal/hello"),
    );
    let cause = "a wildcard certificate needs a DNS provider";
    wait_for(
        "the cause",
        || shoal(&host, "route ls"),
        |table| table.contains(cause),
    );
    contains_all(&try_shoal(&host, "doctor").stderr, &[cause]);
    let events = || shoal(&host, "events --since 10m --until 0s --filter event=fail");
    wait_for("the event", events, |events| events.contains(cause));
}
