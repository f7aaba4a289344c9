//! Access tokens at `--api-addr`: roles, stacks, revocation, and deploying from a CI job.

use std::{
    fmt::Write as _,
    fs,
    process::{Child, Command, Stdio},
};

use cluster_tests::{
    Cluster, Output, binary,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

const TABLE: &str = include_str!("../../../../crates/engine-api/src/server/routes/table.rs");
/// The expected access. It is separate from the route table, so that opening a route takes two changes.
const EXPECTED: &str = include_str!("tokens_routes.txt");
/// The roles, each of which includes those before it.
const ROLES: [&str; 5] = ["discover", "read", "deploy", "exec", "admin"];
const STACK: &str = "com.docker.stack.namespace";

/// Returns a cluster whose nodes listen for tokens.
fn hosts(count: usize) -> Cluster {
    Cluster::with_hosts(
        count,
        |_, host| Ok(host.with_args(&["--api-addr", ":2376"])),
    )
}

fn cluster(managers: usize, workers: usize) -> Cluster {
    let cluster = hosts(managers + workers);
    cluster.form(managers);
    cluster
}

/// Runs a command in `container`, and checks that neither the events nor their filters reveal it to the role `read`.
fn assert_exec_commands_are_hidden(cluster: &Cluster, container: &str) {
    shoal(cluster.host(0), &format!("exec {container} echo hunter2"));
    let ann = Remote::new(cluster, 0, "ann --role read");
    let line = "events --since 1 --until 0s";
    let events = ann.run(line);
    assert!(
        events.contains("exec_start") && !events.contains("hunter2"),
        "{events}"
    );
    let mut guess = ann.command(line);
    guess.args(["--filter", "event=exec_start: echo hunter2"]);
    let events = output(guess).success(line);
    assert!(!events.contains("exec_start"), "{events}");
}

/// A client outside the cluster that has only an address and a token.
struct Remote<'a> {
    cluster: &'a Cluster,
    node: usize,
    token: String,
}

impl<'a> Remote<'a> {
    /// Creates a token, and connects to `node`.
    fn new(cluster: &'a Cluster, node: usize, arguments: &str) -> Self {
        let token = shoal(cluster.host(0), &format!("token create {arguments}"));
        let ca = shoal(cluster.host(0), "token ca");
        fs::write(cluster.host(0).path("ca.pem"), ca).unwrap();
        let remote = Self {
            cluster,
            node,
            token: token.trim().to_owned(),
        };
        let works = || remote.try_run("version");
        wait_for("the token to reach the node", works, |output| {
            output.status.success()
        });
        remote
    }

    fn address(&self) -> String {
        format!("{}:2376", self.cluster.addr(self.node))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.cluster.client().command(binary());
        command
            .env("SHOAL_HOST", format!("tcp://{}", self.address()))
            .env("SHOAL_TOKEN", &self.token)
            .env("DOCKER_CONFIG", self.cluster.host(0).path("remote-config"))
            .args(line.split_whitespace());
        command
    }

    fn try_run(&self, line: &str) -> Output {
        output(self.command(line))
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.try_run(line).success(line)
    }

    /// Starts a command that streams into a file, and returns the file's path.
    fn stream(&self, line: &str) -> (Child, String) {
        let path = self.cluster.host(0).path(&line.replace(' ', "_"));
        let mut command = self.command(line);
        let file = fs::File::create(&path).unwrap();
        command
            .stdin(Stdio::null())
            .stderr(file.try_clone().unwrap());
        (command.stdout(file).spawn().unwrap(), path)
    }

    fn docker(&self, line: &str) -> Output {
        let host = self.cluster.host(0);
        let mut docker = self.cluster.client().command("docker");
        let header = format!("Authorization=Bearer {}", self.token);
        docker
            .env("DOCKER_CUSTOM_HEADERS", header)
            .args(["--config", &host.path("remote-config"), "--tlsverify"])
            .args(["--tlscacert", &host.path("ca.pem")])
            .args(["--host", &format!("tcp://{}", self.address())])
            .args(line.split_whitespace());
        output(docker)
    }

    /// Returns the status of each request. Bodies are invalid, so that a permitted request changes nothing.
    fn statuses(&self, requests: &[(&str, String)]) -> Vec<String> {
        self.statuses_with_body(requests, "[")
    }

    fn statuses_with_body(&self, requests: &[(&str, String)], data: &str) -> Vec<String> {
        let host = self.cluster.host(0);
        let (ca, address, token) = (host.path("ca.pem"), self.address(), &self.token);
        let mut config = String::new();
        for (method, path) in requests {
            let body = match *method {
                "HEAD" => "head".to_owned(),
                "GET" => String::new(),
                _ => format!("request = {method}\ndata = \"{data}\""),
            };
            let next = if config.is_empty() { "" } else { "next" };
            // These query parameters make streaming routes return at once, and keep image searches
            // on loopback.
            let url = format!("https://{address}{path}?until=1&stream=0&term=127.0.0.1:1/a");
            writeln!(
                config,
                "{next}\nurl = \"{url}\"\n{body}\ncacert = \"{ca}\"\nheader = \"Authorization: Bearer {token}\"\n\
                 header = \"Content-Type: application/json\"\nheader = \"X-Shoal-Identity: e30=\"\nnoproxy = \"*\"\n\
                 max-time = 30\noutput = /dev/null\nwrite-out = \"%{{http_code}} \""
            )
            .unwrap();
        }
        fs::write(host.path("curl.conf"), config).unwrap();
        let mut curl = self.cluster.client().command("curl");
        curl.args(["-sS", "--config", &host.path("curl.conf")]);
        let printed = output(curl).success("curl");
        let statuses: Vec<String> = printed.split_whitespace().map(str::to_owned).collect();
        assert_eq!(statuses.len(), requests.len());
        statuses
    }
}

fn output(mut command: Command) -> Output {
    let output = command.stdin(Stdio::null()).output().unwrap();
    Output {
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Returns the method and path of every route of the API.
fn routes() -> Vec<(&'static str, &'static str)> {
    let rows = TABLE.lines().filter_map(|line| {
        let (method, rest) = line.trim_start().split_once(' ')?;
        let path = rest.trim_start().strip_prefix('"')?.split('"').next()?;
        (line.contains("=>") && path.starts_with('/')).then_some((method, path))
    });
    rows.collect()
}

/// Returns the index of the route's lowest role, and whether a token with a stack may use it.
fn expected(method: &str, path: &str) -> (usize, bool) {
    let found = EXPECTED.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        (words[..2] == [method, path]).then(|| (words[2], words[3] == "yes"))
    });
    let (role, for_stacks) = found.unwrap_or(("admin", false));
    (ROLES.iter().position(|r| *r == role).unwrap(), for_stacks)
}

fn fill(path: &str, id: &str) -> String {
    let path = path.replace("{id}", id).replace("{*name}", "INVALID");
    let path = path.replace("/stacks/{name}", "/stacks/shop");
    path.replace("{name}", "missing")
        .replace("{link}", "missing")
        .replace("{snapshot}", "missing")
}

/// Creates a service of `stack` on `node`, with a network, a secret and a config.
fn create_stack(cluster: &Cluster, stack: &str, node: usize) {
    let (host, label) = (cluster.host(0), format!("--label {STACK}={stack}"));
    let file = host.path("content");
    fs::write(&file, "hunter2").unwrap();
    shoal(
        host,
        &format!("network create -d overlay {label} {stack}_web"),
    );
    for kind in ["secret", "config"] {
        shoal(host, &format!("{kind} create {label} {stack}_web {file}"));
    }
    let options = format!(
        "--name {stack}_web {label} --container-label {STACK}={stack} --env PASSWORD=hunter2 --stop-grace-period 0s \
         --constraint node.hostname=={} --no-resolve-image",
        Cluster::hostname(node)
    );
    shoal(
        host,
        &format!("service create -d {options} busybox:1 sleep 1000"),
    );
}

#[test]
fn every_api_endpoint_checks_the_role_of_the_token() {
    let cluster = cluster(2, 0);
    load_busybox(cluster.host(0));
    create_stack(&cluster, "blog", 0);
    // The follower forwards requests to the leader, and to the container's node.
    let remotes = [
        ("discover", false, "--role discover"),
        ("read", false, "--role read"),
        ("read", true, "--role read --stack shop"),
        ("deploy", true, "--role deploy --stack shop"),
        ("exec", true, "--role deploy --stack shop --allow exec"),
        ("admin", false, "--role admin"),
    ]
    .map(|(role, has_stack, flags)| {
        let remote = Remote::new(&cluster, 1, &format!("{role}-{has_stack} {flags}"));
        (role, has_stack, remote)
    });
    let routes = routes();
    assert!(routes.len() > 140, "{routes:?}");
    let requests = routes
        .iter()
        .map(|(method, path)| (*method, fill(path, "missing")));
    let requests: Vec<_> = requests.collect();

    // Every route that names an object refuses an object of another stack.
    cluster.wait_running(1, "blog_web", 1);
    let task = shoal(cluster.host(0), "service ps -q --no-trunc blog_web");
    let foreign = routes.iter().filter_map(|(method, path)| {
        let id = match path.split("/{id}").next()? {
            "/services" | "/networks" | "/secrets" | "/configs" => "blog_web",
            "/containers" => "blog_web.1",
            "/tasks" => task.trim(),
            _ => return None,
        };
        path.contains("{id}").then(|| (*method, fill(path, id)))
    });
    let of_stack = [
        ("GET", "/swarm/deployments/history?stack=blog&"),
        ("GET", "/swarm/logs?stack=blog&"),
        ("GET", "/swarm/variables?stack=blog&"),
        ("GET", "/swarm/stacks/blog/expiry"),
        ("GET", "/swarm/stacks/blog/responses"),
        ("GET", "/swarm/stacks/blog/removal"),
        ("POST", "/swarm/stacks/blog/removal"),
        ("GET", "/swarm/stacks/blog/follow"),
        ("POST", "/swarm/stacks/blog/points"),
        ("DELETE", "/swarm/stacks/blog/maintenance"),
    ];
    let of_stack = of_stack.map(|(method, path)| (method, path.to_owned()));
    let foreign: Vec<_> = foreign.chain(of_stack).collect();
    let exec = &remotes[4].2;
    let knows_container = || exec.try_run("logs blog_web.1").stderr;
    wait_for(
        "the follower to know the container",
        knows_container,
        |error| error.contains("access denied"),
    );
    for (request, status) in foreign.iter().zip(exec.statuses(&foreign)) {
        assert_eq!(status, "403", "{request:?}");
    }

    // These routes parse the body before they check the stack.
    let changes = [
        "stacks/blog/acceptance",
        "stacks/blog/checks",
        "stacks/blog/maintenance",
        "variables/check?stack=blog&",
        "variables/update?stack=blog&",
    ]
    .map(|path| ("POST", format!("/swarm/{path}")));
    assert_eq!(exec.statuses_with_body(&changes, "{}"), ["403"; 5]);

    let anonymous = Remote {
        cluster: &cluster,
        node: 1,
        token: "none".to_owned(),
    };
    for (request, status) in requests.iter().zip(anonymous.statuses(&requests)) {
        assert_eq!(status, "401", "{request:?}");
    }
    for (role, has_stack, remote) in &remotes {
        let rank = ROLES.iter().position(|r| r == role).unwrap();
        for ((method, path), status) in routes.iter().zip(remote.statuses(&requests)) {
            let (required, for_stacks) = expected(method, path);
            let is_admitted = rank >= required && (for_stacks || !has_stack);
            let case = format!("{method} {path} as {role}, stack: {has_stack}: {status}");
            assert_eq!(status != "403", is_admitted, "{case}");
            assert_ne!(status, "401", "{case}");
        }
    }
}

#[test]
fn the_token_of_an_administrator_expires_unless_told_otherwise() {
    let host = cluster_tests::Host::local();
    let created = try_shoal(&host, "token create a --role admin");
    contains_all(&created.stderr, &["expires in 90 days"]);
    let spec = serde_json::json!({"Name": "b", "Role": "admin"});
    host.api("POST", "/swarm/tokens/create", Some(&spec));
    shoal(&host, "token create c --role admin --expires never");
    shoal(&host, "token create d --role read");

    assert_eq!(
        shoal(&host, "token ls --format {{.Name}}={{.Expires}}"),
        "a=in 3 months\nb=in 3 months\nc=never\nd=never\n"
    );
}

#[test]
fn a_token_reads_only_the_data_that_its_role_and_stack_permit() {
    let cluster = cluster(2, 1);
    let manager = cluster.host(0);
    load_busybox(cluster.host(2));
    for stack in ["shop", "blog"] {
        create_stack(&cluster, stack, 2);
    }
    let reader = Remote::new(&cluster, 1, "ann --role read");
    let ci = Remote::new(
        &cluster,
        1,
        "ci --role deploy --stack shop --allow exec --expires 90d",
    );
    contains_all(
        &shoal(manager, "token ls"),
        &["ann", "never", "deploy", "shop", "exec"],
    );
    for (flags, end) in [
        ("--role deploy", "add --stack NAME\n"),
        ("--role read --allow exec", "only to the deploy role\n"),
    ] {
        refused(&try_shoal(manager, &format!("token create a {flags}")), end);
    }
    refused(
        &try_shoal(manager, "token create ci --role read"),
        "already exists",
    );
    for service in ["shop_web", "blog_web"] {
        cluster.wait_running(1, service, 1);
    }
    let exec = || ci.try_run("exec shop_web.1 env");
    wait_for("exec on the worker", exec, |output| {
        output.stdout.contains("PASSWORD=hunter2")
    });

    // `aHVudGVyMg` is the content of the config in base64.
    let task = shoal(manager, "service ps -q shop_web");
    for (line, hidden) in [
        ("service inspect shop_web", "hunter2"),
        ("container inspect shop_web.1", "hunter2"),
        (format!("inspect --type task {task}").as_str(), "hunter2"),
        ("config inspect shop_web", "aHVudGVyMg"),
    ] {
        assert!(!reader.run(line).contains(hidden), "{line}");
        assert!(ci.run(line).contains(hidden), "{line}");
    }
    for kind in ["service", "network", "secret", "config"] {
        let list = format!("{kind} ls --format {{{{.Name}}}}");
        assert_eq!(ci.run(&list), "shop_web\n", "{kind}");
        contains_all(&reader.run(&list), &["shop_web", "blog_web"]);
    }
    refused(&reader.try_run("swarm join-token worker"), "admin role");
    contains_all(&reader.run("container top shop_web.1 aux"), &["sleep\n"]);
    contains_all(&ci.run("container top shop_web.1 aux"), &["sleep 1000"]);
    refused(
        &reader.try_run("container top shop_web.1 axe"),
        "admin role",
    );
    refused(
        &ci.try_run("exec --privileged shop_web.1 true"),
        "admin role",
    );
    let printed = ci
        .docker("exec shop_web.1 echo hello")
        .success("docker exec");
    assert_eq!(printed, "hello\n");

    let shell = "exec shop_web.1 watch -t -n 1000 echo started";
    let mut streams =
        ["events --since 1", "service logs -f shop_web", shell].map(|line| ci.stream(line));
    let read = |path: &str| fs::read_to_string(path).unwrap();
    wait_for(
        "the exec to start",
        || read(&streams[2].1),
        |text| text.contains("started"),
    );
    shoal(manager, "secret rm blog_web shop_web");
    let events = wait_for(
        "the event",
        || read(&streams[0].1),
        |text| text.contains("secret remove"),
    );
    assert!(
        events.contains("shop_web") && !events.contains("blog"),
        "{events}"
    );
    shoal(manager, "token revoke ci");
    for (child, path) in &mut streams {
        wait_for(
            &format!("the stream to {path} to end"),
            || child.try_wait().unwrap(),
            Option::is_some,
        );
    }
    for (_, path) in &streams {
        contains_all(&read(path), &["may have expired or been revoked"]);
    }
    refused(&ci.try_run("service ls"), "revoked");

    let brief = Remote {
        token: shoal(manager, "token create brief --role admin --expires 1ms"),
        ..reader
    };
    wait_for(
        "the expiry",
        || brief.try_run("service ls").stderr,
        |error| error.contains("has expired"),
    );
    let on_worker = Remote {
        node: 2,
        token: ci.token.clone(),
        ..brief
    };
    refused(&on_worker.try_run("service ls"), "not a manager");
    for host in cluster.hosts() {
        assert!(!host.log().contains(&ci.token));
    }
}

#[test]
fn a_manager_that_restarts_during_a_network_partition_refuses_api_tokens() {
    let mut cluster = cluster(3, 0);
    let leader = cluster.leader(0);
    let node = (leader + 1) % 3;
    let ann = Remote::new(&cluster, node, "ann --role read");
    cluster.isolate(&[node]);
    shoal(cluster.host(leader), "token revoke ann");
    let status = || ann.statuses(&[("GET", "/version".to_owned())]).concat();
    assert_eq!(status(), "200");
    cluster.heal();
    wait_for("the revocation", status, |status| status == "401");

    let token = Remote::new(&cluster, node, "bob --role read").token;
    cluster.host_mut(node).kill_daemon();
    cluster.isolate(&[node]);
    cluster.host_mut(node).start();
    let bob = Remote {
        cluster: &cluster,
        node,
        token,
    };
    let version = || bob.try_run("version");
    wait_for("the refusal", version, |output| {
        output.stderr.contains("cannot check tokens now")
    });
    cluster.heal();
    wait_for("a leader", version, |output| output.status.success());
}

#[test]
fn a_client_with_a_deploy_token_can_deploy_only_its_own_stack() {
    let mut cluster = hosts(2);
    // Build steps use the default bridge.
    cluster.keep_default_bridges();
    cluster.form(1);
    let manager = cluster.host(0);
    load_busybox(manager);
    let ci = Remote::new(
        &cluster,
        0,
        "ci --role deploy --stack shop --allow image=busybox",
    );
    let directory = manager.path("shop");
    fs::create_dir(&directory).unwrap();
    let write = |name: &str, text: &str| fs::write(format!("{directory}/{name}"), text).unwrap();
    let compose = "services:\n  web:\n    build: .\n    command: sleep 1000\n    stop_grace_period: 0s\n    \
                   deploy: {mode: global, update_config: {monitor: 100ms}}\n";
    write("compose.yaml", compose);

    // The admin has an image with the same name, and a cache mount with the same target.
    let cache = "RUN --mount=type=cache,target=/c";
    write(
        "Dockerfile",
        &format!("FROM busybox:1\n{cache} touch /c/private\n"),
    );
    let build = |flags: &str| format!("build -q {flags} {directory}");
    let admins = shoal(manager, &build("-t shop-web -t 127.0.0.1:1/private"));

    let deploy = format!("deploy -f {directory}/compose.yaml --yes --quiet");
    for version in ["1", "2"] {
        let step = format!("{cache} test ! -e /c/private && echo {version} >/version");
        write("Dockerfile", &format!("FROM busybox:1\n{step}\n"));
        ci.run(&deploy);
    }
    // The old task may still be stopping.
    let only_container = |node: usize| {
        let list = || shoal(cluster.host(node), "ps -q");
        wait_for("a single container", list, |ids| ids.lines().count() == 1)
    };
    let running = || {
        let container = only_container(1);
        try_shoal(cluster.host(1), &format!("exec {container} cat /version")).stdout
    };
    assert_eq!(running(), "2\n");
    ci.run(&format!("{deploy} --rollback"));
    assert_eq!(running(), "1\n");
    let container = only_container(0);
    assert_exec_commands_are_hidden(&cluster, &container);
    assert_eq!(shoal(manager, "image inspect -f {{.Id}} shop-web"), admins);
    refused(&ci.try_run(&format!("{deploy} -p blog")), "stack");
    let image = "service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} shop_web";
    let built = shoal(manager, image);
    shoal(manager, "service update -d --force shop_web");
    assert_eq!(shoal(manager, image), built);

    for (flags, dockerfile, message) in [
        ("", "FROM 127.0.0.1:1/private", "127.0.0.1:1"),
        (
            "",
            "FROM busybox:1\nCOPY --from=127.0.0.1:1/private / /",
            "127.0.0.1:1",
        ),
        (
            "--ulimit nofile=1024",
            "FROM busybox:1\nRUN true",
            "access denied",
        ),
        ("--push -t 127.0.0.1:1/a", "FROM busybox:1", "access denied"),
        (
            "--cache-to type=registry,ref=127.0.0.1:1/a",
            "FROM busybox:1",
            "access denied",
        ),
        (
            "--network host",
            "FROM busybox:1\nRUN true",
            "access denied",
        ),
        (
            "--allow network.host",
            "FROM busybox:1\nRUN --network=host true",
            "access denied",
        ),
        (
            "",
            "FROM busybox:1\nADD http://127.0.0.1:1/a /a",
            "access denied",
        ),
    ] {
        write("Dockerfile", dockerfile);
        refused(&ci.try_run(&build(flags)), message);
    }
    // Later builds can refer to the stack's image by name.
    write("Dockerfile", "FROM shop-web\nRUN test -e /version");
    ci.run(&build(""));
    ci.run("stack rm shop");
}
