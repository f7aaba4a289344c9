//! Watching, cancelling and abandoning a deployment.

use std::{
    fs::{self, File},
    process::Child,
    time::Instant,
};

use cluster_tests::{
    Cluster, DEADLINE, Host, Webhook, binary, debian_tar,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    send, wait_for, wait_up_to,
};
use nix::sys::signal::Signal;
use serde_json::Value;

/// A site that reads a table on another node. `holder` keeps a transaction on that table open.
const SHOP: &str = r#"
x-common: &common
  image: postgres:1
  user: postgres
  stop_grace_period: 10s
  environment: {PATH: "/usr/lib/postgresql/15/bin:/bin:/usr/bin", PGHOST: db, PGUSER: postgres, PGPASSWORD: hunter2hunter2}
  deploy: {update_config: {monitor: 200ms}, placement: {constraints: [node.role==manager]}}
services:
  db:
    <<: *common
    command: [sh, -c, "initdb -A trust -N /tmp/pg && echo 'host all all all trust' >>/tmp/pg/pg_hba.conf && exec postgres -D /tmp/pg -h '*' -k /tmp"]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1], interval: 500ms, retries: 200}
    deploy: {update_config: {monitor: 200ms}, placement: {constraints: [node.role==worker]}}
  holder:
    <<: *common
    restart: always
    depends_on: {db: {condition: service_healthy}}
    command: [psql, -c, "create table if not exists orders (id int)", -c, "begin; select * from orders; select pg_sleep(3600)"]
  web:
    <<: *common
    depends_on: [holder]
    ports: ["8080:8080"]
    command:
      - sh
      - -c
      - |
        mkdir -p /tmp/www/cgi-bin; cd /tmp/www/cgi-bin
        printf '#!/bin/sh\nrows=$$(psql -Atc "select count(*) from orders")\necho; echo vVERSION $$rows\n' >index.cgi
        printf '#!/bin/sh\necho; psql -Atc "select count(*) from pg_stat_activity where query like \047alter%%\047"\n' >altering
        chmod +x *; START
        exec busybox httpd -f -p 8080 -h /tmp/www
    pre_start: [STEPS]
"#;

/// The statement waits for `holder`, and every later query waits for the statement.
const ALTER: &str = "echo adding a column; echo with $$PGPASSWORD; printf unfinished...; psql -c 'alter table orders add note text'";

struct Shop {
    cluster: Cluster,
}

impl Shop {
    fn deployed() -> Self {
        let shop = Self {
            cluster: Cluster::formed(1, 1),
        };
        shop.cluster
            .import("postgres:1", |_| debian_tar("postgres"));
        fs::create_dir(shop.host().path("app")).unwrap();
        shop.write(1, "", "");
        shoal(
            shop.host(),
            &shop.line("--yes --no-check --accept expose:app_web:8080"),
        );
        shop.wait_for_site("v1 0");
        shop
    }

    fn host(&self) -> &Host {
        self.cluster.host(0)
    }

    /// `step` is a `pre_start` script, and `start` one that runs in the entrypoint.
    fn write(&self, version: u32, step: &str, start: &str) {
        let steps = match step {
            "" => String::new(),
            script => format!("{{command: [sh, -c, \"{script}\"]}}"),
        };
        let text = SHOP.replace("VERSION", &version.to_string());
        let text = text.replace("STEPS", &steps).replace("START", start);
        fs::write(self.host().path("app/compose.yaml"), text).unwrap();
    }

    fn line(&self, flags: &str) -> String {
        format!("deploy -f {} {flags}", self.host().path("app/compose.yaml"))
    }

    fn get(&self, path: &str) -> String {
        let url = self.cluster.url(0, 8080);
        let mut curl = self.host().in_network("curl");
        let output = curl.args([
            "-s",
            "-m",
            "1",
            &format!("{}{path}", url.trim_end_matches('/')),
        ]);
        String::from_utf8_lossy(&output.output().unwrap().stdout)
            .trim()
            .to_owned()
    }

    fn wait_for_site(&self, page: &str) {
        wait_for("the site", || self.get("/"), |text| text == page);
    }

    /// Starts a deployment, and returns when its statement blocks the site.
    fn block(&self, flags: &str) -> Client {
        let client = Client::start(self.host(), &self.line(&format!("--yes {flags}")));
        wait_for(
            "the statement",
            || self.get("/cgi-bin/altering"),
            |count| count == "1",
        );
        client
    }

    /// Checks that the deployment which has been stopped at `since` leaves nothing behind.
    fn recovers(&self, how: &str, since: Instant) {
        self.wait_for_site("v1 0");
        eprintln!("{how}: the site is back after {:.1?}", since.elapsed());
        assert_eq!(self.get("/cgi-bin/altering"), "0");
        wait_for(
            "the end of the undo",
            || problems(self.host()),
            |kinds| !kinds.contains("did not finish"),
        );
    }
}

/// A command in the background.
struct Client {
    child: Child,
    log: String,
}

impl Client {
    fn start(host: &Host, line: &str) -> Self {
        let log = host.path(&format!("client-{}", rand::random::<u32>()));
        let file = File::create(&log).unwrap();
        let mut command = host.in_network(binary());
        command
            .args(["--host", &host.socket()])
            .args(line.split_whitespace());
        command
            .env("USER", "ci")
            .stdout(file.try_clone().unwrap())
            .stderr(file);
        Self {
            child: command.spawn().unwrap(),
            log,
        }
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn wait_for(&self, text: &str) {
        wait_for(text, || self.output(), |all| all.contains(text));
    }

    fn signal(&self, signal: Signal) {
        send(self.child.id(), signal);
    }

    /// Returns the exit status and the output.
    fn end(mut self) -> (Option<i32>, String) {
        let status = wait_for(
            "the client's exit",
            || self.child.try_wait().unwrap(),
            Option::is_some,
        );
        (status.unwrap().code(), self.output())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn problems(host: &Host) -> String {
    try_shoal(host, "status").stdout
}

fn history(host: &Host) -> String {
    shoal(host, "project -p app history --format json")
}

fn wait_for_history(host: &Host, text: &str) -> String {
    let is_done = |all: &String| all.contains(text) && !all.contains("\"running\"");
    wait_for(text, || history(host), is_done)
}

#[test]
fn a_migration_that_waits_for_a_lock_is_seen_and_stopped() {
    let shop = Shop::deployed();
    let host = shop.host();
    refused(
        &try_shoal(host, "deploy -p app --cancel"),
        "no deployment is changing app",
    );
    refused(
        &try_shoal(host, "deploy -p app --attach"),
        "no deployment is changing app",
    );
    shop.write(2, ALTER, "");

    let client = shop.block("");
    let watcher = Client::start(host, "deploy -p app --attach");
    for own in [&client, &watcher] {
        own.wait_for("Output of app_web-pre-start-1:\n  | adding a column");
        own.wait_for("  | with ${PGPASSWORD}\n");
        own.wait_for("  | unfinished...\n");
    }
    assert_eq!(shop.get("/"), "");
    let (started, canceller) = (
        Instant::now(),
        Client::start(host, "deploy -p app --cancel"),
    );
    shop.recovers("--cancel", started);
    for (own, expected) in [(canceller, 0), (client, 1), (watcher, 1)] {
        let (status, output) = own.end();
        assert_eq!(status, Some(expected), "{output}");
        assert!(
            expected == 0 || output.contains("was cancelled by ci"),
            "{output}"
        );
    }
    contains_all(
        &shoal(host, "project -p app history 1.1"),
        &["undone", "adding a column"],
    );

    let client = shop.block("");
    client.signal(Signal::SIGINT);
    shop.recovers("Ctrl-C", Instant::now());
    let (status, output) = client.end();
    assert_eq!(status, Some(1), "{output}");
    contains_all(
        &output,
        &["Stopping app_web-pre-start-1", "No service was changed"],
    );

    let client = shop.block("--timeout 8s");
    client.wait_for("timed out after 8 seconds");
    shop.recovers("--timeout", Instant::now());
    assert_eq!(client.end().0, Some(1));

    let client = shop.block("");
    let (started, rollback) = (
        Instant::now(),
        Client::start(host, "deploy -p app --rollback 1 --yes"),
    );
    shop.recovers("--rollback", started);
    let (status, output) = rollback.end();
    assert_eq!((status, client.end().0), (Some(0), Some(1)), "{output}");
}

#[test]
fn a_statement_is_ended_even_if_its_client_cannot_cancel_it() {
    let shop = Shop::deployed();

    // A driver that is blocked in its socket does not react to SIGINT either.
    shop.write(
        2,
        &format!("{ALTER} & sleep 2; kill -STOP $$!; echo deaf; wait"),
        "",
    );
    let client = shop.block("");
    client.wait_for("deaf\n");
    client.signal(Signal::SIGINT);
    shop.recovers("a deaf migration", Instant::now());
    drop(client.end());

    shop.write(3, "", &format!("{ALTER} || exit"));
    let compose = shop.host().path("app/compose.yaml");
    let probed = fs::read_to_string(&compose).unwrap()
        + "    healthcheck: {test: [CMD, busybox, nc, 127.0.0.1, '8080', -e, 'true'], interval: 1s, start_period: 5m}\n";
    fs::write(&compose, probed + "x-timeout: {step: 8s}\n").unwrap();
    let client = shop.block("");
    client.wait_for("timed out after 8 seconds while it waited for app_web");
    shop.recovers("an entrypoint", Instant::now());
    let (status, output) = client.end();
    assert_eq!(status, Some(1), "{output}");
    contains_all(
        &output,
        &[
            "0/1 updated, 1 of the previous version running",
            "back at their previous versions",
        ],
    );
    assert!(!output.contains("app_web: 0/1 ready"), "{output}");
}

#[test]
fn the_cluster_stops_the_migration_of_a_client_that_has_gone() {
    let shop = Shop::deployed();
    shop.write(2, ALTER, "");

    drop(shop.block(""));
    let (killed, altering) = (Instant::now(), || shop.get("/cgi-bin/altering"));
    wait_up_to(2 * DEADLINE, "the statement's end", altering, |count| {
        count == "0"
    });
    shop.recovers("kill -9", killed);
    wait_for_history(shop.host(), "was abandoned");

    // The limit counts from the start of the deployment, and not from that of the leader's watch.
    drop(shop.block("--timeout 20s"));
    let killed = Instant::now();
    wait_up_to(2 * DEADLINE, "the statement's end", altering, |count| {
        count == "0"
    });
    shop.recovers("kill -9 with --timeout", killed);
    wait_for_history(shop.host(), "has timed out");

    drop(shop.block(""));
    let (started, canceller) = (
        Instant::now(),
        Client::start(shop.host(), "deploy -p app --cancel"),
    );
    shop.recovers("kill -9 and --cancel", started);
    let (status, output) = canceller.end();
    assert_eq!(status, Some(0), "{output}");
}

/// A site on one host. Its page is `PAGE`, and answers 404 without that file.
const SITE: &str = r"
services:
  NAME:
    image: busybox:1
    command: [sh, -c, 'mkdir /www; echo $$VERSION >/www/PAGE; trap exit TERM; httpd -f -p 80 -h /www & wait']
    environment: {VERSION: vNUMBER}
    pre_start: [{command: [sh, -c, 'echo migrating; sleep 1']}]
    ports: ['8080:80']
    deploy: {replicas: 2, update_config: {monitor: 2s}}
";

struct Site(Host);

impl Site {
    fn deployed() -> Self {
        let site = Self(Host::local());
        load_busybox(&site.0);
        fs::create_dir(site.0.path("app")).unwrap();
        assert_eq!(site.start("web", 1, "index.html").end().0, Some(0));
        site
    }

    fn start(&self, name: &str, version: u32, page: &str) -> Client {
        let (file, text) = (self.0.path("app/compose.yaml"), SITE.replace("NAME", name));
        fs::write(
            &file,
            text.replace("NUMBER", &version.to_string())
                .replace("PAGE", page),
        )
        .unwrap();
        Client::start(
            &self.0,
            &format!("deploy --yes --prune --no-check -f {file}"),
        )
    }

    fn wait_for_page(&self, page: &str) {
        let get = || {
            let output = self
                .0
                .in_network("curl")
                .args(["-s", "-m", "1", "127.0.0.1:8080"])
                .output();
            String::from_utf8_lossy(&output.unwrap().stdout)
                .trim()
                .to_owned()
        };
        wait_for(
            "the page",
            || [get(), get(), get()],
            |all| all == &[page; 3],
        );
    }

    /// Kills the client of a release without a front page when it has printed `step`.
    fn survives_kill_at(&self, name: &str, step: &str) {
        let client = self.start(name, 2, "other.html");
        client.wait_for(step);
        drop(client);

        let watched = Client::start(&self.0, "deploy -p app --attach");
        watched.wait_for("Its client has gone");
        let (status, output) = watched.end();
        assert_eq!(status, Some(1), "{output}");
        self.wait_for_page("v1");
        assert!(
            !problems(&self.0).contains("did not finish"),
            "{step}: {output}"
        );
        assert_eq!(
            shoal(&self.0, "service ls -f mode=replicated --format {{.Name}}").trim(),
            "app_web"
        );
    }
}

#[test]
fn a_broken_release_is_undone_when_its_client_is_killed() {
    let site = Site::deployed();
    site.survives_kill_at("web", "app_web: ");
    site.survives_kill_at("web", "app_web: 2/2 ready");
}

#[test]
fn half_a_rename_is_undone_when_its_client_is_killed() {
    let site = Site::deployed();
    site.survives_kill_at("site", "| migrating");
    site.survives_kill_at("site", "app_site: ");
}

#[test]
fn a_working_release_stays_when_its_client_is_killed_until_it_is_cancelled() {
    let site = Site::deployed();
    let client = site.start("web", 2, "index.html");
    client.wait_for("app_web: ");
    drop(client);

    refused(
        &try_shoal(&site.0, "deploy -p app --attach"),
        "may still be live",
    );
    site.wait_for_page("v2");
    assert!(problems(&site.0).contains("did not finish"));

    contains_all(
        &shoal(&site.0, "deploy -p app --cancel"),
        &["app runs deployment 1"],
    );
    site.wait_for_page("v1");
}

#[test]
fn the_cluster_finishes_the_undo_after_a_second_ctrl_c() {
    let site = Site::deployed();
    let client = site.start("web", 2, "index.html");
    client.wait_for("app_web: ");
    client.signal(Signal::SIGINT);
    client.wait_for("Cancelling the deployment");
    client.signal(Signal::SIGINT);

    let (status, output) = client.end();
    assert_eq!(status, Some(130), "{output}");
    contains_all(&output, &["Detached. The cluster finishes the undo"]);
    wait_for_history(
        &site.0,
        "Rollback to 1 (the deployment was cancelled by ci)",
    );
    site.wait_for_page("v1");
}

#[test]
fn a_command_can_use_an_earlier_deployment_and_an_alert_announces_each_one() {
    let site = Site::deployed();
    let (host, receiver) = (&site.0, Webhook::start(site.0.network()).unwrap());
    shoal(
        host,
        &format!(
            "alert add --deployments news http://127.0.0.1:{}/news",
            receiver.port()
        ),
    );
    refused(
        &try_shoal(
            host,
            "alert add --deployments --heartbeat beat http://127.0.0.1/",
        ),
        "cannot announce",
    );

    for version in [2, 3] {
        shoal(
            host,
            &format!("project -p app env set --yes --service web TOKEN=secret-{version}"),
        );
    }
    shoal(host, "deploy -p app --rollback 1 --yes --no-check");
    let run = |flags: &str| try_shoal(host, &format!("project -p app run -T {flags} web env"));
    assert!(!run("").stdout.contains("TOKEN"));
    contains_all(&run("--deployment 2").success("run"), &["TOKEN=secret-2"]);
    refused(&run("--deployment 9"), "there is no deployment 9");

    receiver.wait("/news", "rollback to 1");
    let bodies = receiver.requests("/news").into_iter();
    let bodies: Vec<Value> = bodies
        .map(|own| serde_json::from_str(&own.body).unwrap())
        .collect();
    let entries = bodies
        .iter()
        .filter_map(|body| body["deployments"].as_array())
        .flatten();
    assert_eq!(
        entries.map(|own| &own["number"]).collect::<Vec<_>>(),
        ["2", "3", "4"]
    );
}
