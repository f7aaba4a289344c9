//! `shoal project requests`, request IDs, and the problem of a slow service.

use std::{fs, thread, time::Duration};

use cluster_tests::{
    Cluster, Host, busybox_tar,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for, wait_up_to,
};
use serde_json::Value;

/// `orders` answers after DELAY seconds. `broken` logs its request's ID within a traceback.
const SITE: &str = r"
services:
  web:
    image: busybox:1
    stop_grace_period: 0s
    command:
      - sh
      - -c
      - |
        mkdir -p /www/cgi-bin; echo hello >/www/index.html; cd /www/cgi-bin
        printf '#!/bin/sh\nsleep DELAY; echo; echo ok\n' >orders
        cat >broken <<'END'
        #!/bin/sh
        printf '%s\n' far before id=$$HTTP_X_REQUEST_ID after away >/proc/1/fd/1
        printf 'Status: 500 Broken\r\n\r\n'
        END
        chmod +x *; exec httpd -f -p 80 -h /www
    x-routes: ['http://shop.test:80']
    deploy: {update_config: {monitor: 200ms}}
";

const TOKEN: &str = "Zk3q9XwT7bLm2RvC8nYp4HsD";

fn deploy(host: &Host, delay: &str) {
    let path = host.path("compose.yaml");
    fs::write(&path, SITE.replace("DELAY", delay)).unwrap();
    shoal(host, &format!("deploy -p shop -f {path} --yes --no-check"));
}

fn started(nodes: usize, delay: &str) -> Cluster {
    let cluster = Cluster::formed(1, nodes - 1);
    cluster.import("busybox:1", busybox_tar);
    deploy(cluster.host(0), delay);
    for node in 0..nodes {
        wait_for(
            "the route",
            || get(&cluster, node, "/").0,
            |own| *own == 200,
        );
    }
    cluster
}

/// Returns the status, and the milliseconds until the response began.
fn get(cluster: &Cluster, node: usize, path: &str) -> (u16, f64) {
    let url = format!("http://{}{path}", cluster.addr(node));
    let mut curl = cluster.host(node).in_network("curl");
    curl.args(["-s", "-m", "30", "-o", "/dev/null", "-H", "Host: shop.test"]);
    curl.args(["-w", "%{http_code} %{time_starttransfer}", &url]);
    let text = String::from_utf8(curl.output().unwrap().stdout).unwrap();
    let (status, seconds) = text.split_once(' ').unwrap();
    (
        status.parse().unwrap(),
        seconds.parse::<f64>().unwrap() * 1e3,
    )
}

fn row(text: &str, path: &str) -> Value {
    let rows = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mut rows = rows.filter(|row| row["Path"] == path);
    rows.next().unwrap_or_else(|| panic!("no {path} in {text}"))
}

#[test]
fn the_requests_of_three_routers_are_counted_exactly_and_without_their_secrets() {
    let mut cluster = started(3, "0.5");
    let mut times: Vec<f64> = thread::scope(|scope| {
        let cluster = &cluster;
        let clients = [0, 1, 2].map(|node| {
            scope.spawn(move || {
                let path = |id| format!("/cgi-bin/orders/{id}?password=hunter2");
                [1, 2, 3, 4, 5, 6, 7].map(|id| get(cluster, node, &path(id)).1)
            })
        });
        clients
            .into_iter()
            .flat_map(|own| own.join().unwrap())
            .collect()
    });
    times.sort_by(f64::total_cmp);
    assert_eq!(get(&cluster, 1, &format!("/cgi-bin/broken/{TOKEN}")).0, 500);
    assert_eq!(get(&cluster, 2, "/wp-login.php").0, 404);

    // The requests outlast their node's daemon.
    cluster.host_mut(1).stop_daemon();
    cluster.host_mut(1).start();
    cluster.wait_ready(0, 3);
    let host = cluster.host(0);
    let rows = shoal(host, "project -p shop requests --format json");
    let orders = row(&rows, "GET /cgi-bin/orders/:id");
    assert_eq!(
        (&orders["Requests"], &orders["Errors"]),
        (&21.into(), &0.into())
    );
    assert_eq!(row(&rows, "GET /cgi-bin/broken/:id")["Errors"], 1);
    assert_eq!(row(&rows, "(not found)")["Requests"], 1);

    // The router's time lies between the application's and the client's.
    let p95 = orders["P95Milliseconds"].as_f64().unwrap();
    eprintln!(
        "p95: {p95} ms at the routers, {:.1} ms at the clients",
        times[19]
    );
    assert!((500.0 * 0.96..times[19] * 1.04).contains(&p95), "{p95}");

    let all = host.api("GET", "/swarm/stacks/shop/requests", None);
    let text = all.to_string();
    assert!(!text.contains(TOKEN) && !text.contains("hunter2"), "{text}");
    let id = all["Failed"][0]["ID"].as_str().unwrap();
    let around = format!("project -p shop logs --no-log-prefix --grep {id} -C 1");
    assert_eq!(shoal(host, &around), format!("before\nid={id}\nafter\n"));
    refused(&try_shoal(host, &format!("{around} --follow")), "since");

    let overview = shoal(host, "project -p shop requests web");
    contains_all(&overview, &["Slowest:", "Failed:", id]);
    let (_, advice) = overview.split_once("failed request: shoal ").unwrap();
    contains_all(&shoal(host, advice.trim()), &[id]);

    for (line, message) in [
        ("-p shop requests wep", "has no service \"wep\""),
        ("-p shob requests", "not deployed"),
        ("-p shop requests --since 1h --until 2h", "later than until"),
        ("-p shop requests --since 40d --until 30d", "14 days"),
    ] {
        refused(&try_shoal(host, &format!("project {line}")), message);
    }

    cluster.host_mut(2).kill_daemon();
    cluster.wait_status(0, 2, "Down");
    let partial = try_shoal(cluster.host(0), "project -p shop requests");
    refused(&partial, "node node3: it is down");
    contains_all(&partial.stdout, &["/cgi-bin/orders/:id"]);
}

#[test]
fn a_path_that_a_deployment_has_slowed_down_is_a_problem_until_the_rollback() {
    let cluster = started(1, "0");
    let host = cluster.host(0);
    let problems = || try_shoal(host, "status").stdout;
    let visit = || {
        assert_eq!(get(&cluster, 0, "/cgi-bin/orders/1").0, 200);
        assert_eq!(get(&cluster, 0, "/").0, 200);
    };
    for _ in 0..6 {
        visit();
    }

    // Only the minutes that have ended before a deployment are its baseline.
    let read = || host.api("GET", "/swarm/stacks/shop/requests", None);
    let minute = |all: &Value| all["Until"].as_str().unwrap()[..16].to_owned();
    let first = minute(&read());
    let limit = Duration::from_mins(3);
    wait_up_to(limit, "the next minute", read, |all| minute(all) != first);

    deploy(host, "2");
    let check = || {
        visit();
        problems()
    };
    let found = wait_up_to(limit, "the problem", check, |own| {
        own.contains("much slower")
    });
    let found = found.split_whitespace().collect::<Vec<_>>().join(" ");
    contains_all(
        &found,
        &[
            "deployment 2: GET /cgi-bin/orders/:id takes 2.",
            "-p shop requests",
        ],
    );
    assert!(!found.contains("GET / "), "{found}");

    shoal(host, "deploy -p shop --rollback --yes --no-check");
    wait_for("its end", problems, |own| !own.contains("much slower"));
}
