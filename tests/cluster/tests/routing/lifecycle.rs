//! The managers' handling of routes: host claims, drains, and sleep.

use std::{
    io::{self, Read},
    net::Ipv4Addr,
    process::Stdio,
};

use cluster_tests::{
    Cluster, Host, field, is_alive,
    line::{refused, shoal, try_shoal},
    wait_for,
};

const CREATE: &str = "service create -d --stop-grace-period 0s";
const WEB: &[&str] = &["http://web.test/"];

#[test]
fn a_task_keeps_running_until_its_clients_finish_downloading() {
    // This size exceeds all socket buffers, so the task cannot finish its response until the client
    // reads.
    const BYTES: u64 = 64 << 20;
    let cluster = Cluster::formed(1, 1);
    let (manager, client) = (cluster.host(0), cluster.client());
    shoal(
        manager,
        &format!(
            "{CREATE} --name web --route http://web.test:80 --constraint node.role==worker shoal/hello"
        ),
    );
    for (router, stop) in [(1, "service scale -d web=0"), (0, "service rm web")] {
        shoal(manager, "service scale -d web=1");
        client.wait_routed(cluster.addr(router), WEB);
        let url = format!("http://{}/bytes?n={BYTES}", cluster.addr(router));
        let mut curl = client.command("curl");
        curl.args([
            "-sS",
            "--noproxy",
            "*",
            "--max-time",
            "60",
            "-H",
            "Host: web.test",
            &url,
        ]);
        let mut curl = curl.stdout(Stdio::piped()).spawn().unwrap();
        let mut body = curl.stdout.take().unwrap();
        body.read_exact(&mut [0]).unwrap();
        let pid = shoal(cluster.host(1), "ps -q");
        let pid = shoal(
            cluster.host(1),
            &format!("inspect -f {{{{.State.Pid}}}} {pid}"),
        );
        let pid: u32 = pid.trim().parse().unwrap();

        shoal(manager, stop);
        // Start another service to let time pass. Without draining, the old task would stop in the
        // meantime.
        shoal(
            manager,
            &format!("{CREATE} --name other{router} --constraint node.role==manager shoal/hello"),
        );
        cluster.wait_running(0, &format!("other{router}"), 1);
        assert!(is_alive(pid), "{stop}");
        assert_eq!(
            io::copy(&mut body, &mut io::sink()).unwrap(),
            BYTES - 1,
            "{stop}"
        );
        assert!(curl.wait().unwrap().success());
        wait_for("the task to stop", || is_alive(pid), |is_alive| !is_alive);
    }
}

#[test]
fn a_request_wakes_an_idle_service() {
    let host = Host::local();
    shoal(
        &host,
        &format!("{CREATE} --name web --route http://web.test:80,idle=5s shoal/hello"),
    );
    let first = host.network().wait_routed(Ipv4Addr::LOCALHOST, WEB);
    let status = || shoal(&host, "route ls --format {{.Status}}");
    wait_for("the service to sleep", status, |status| {
        status == "asleep\n"
    });
    wait_for(
        "its task to stop",
        || shoal(&host, "ps -q"),
        String::is_empty,
    );

    let other = |options: &str| {
        try_shoal(
            &host,
            &format!("{CREATE} --name blog {options} shoal/hello"),
        )
    };
    refused(
        &other("--route web.test/blog:80"),
        "host web.test belongs to service web",
    );
    refused(&other("-p 443:80"), "the router needs");

    let second = host
        .network()
        .curl_via(Ipv4Addr::LOCALHOST, &["--max-time", "60", WEB[0]])
        .success("the request that wakes the service");
    assert_ne!(
        field(&first, "task").unwrap(),
        field(&second, "task").unwrap()
    );
}
