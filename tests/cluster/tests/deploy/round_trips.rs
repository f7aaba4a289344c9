//! The number of round trips that a remote client waits for, over SSH and with a token.
//!
//! The counts exclude the login and the TLS handshake. `docs/remote.md` promises the same numbers.

use std::{fmt::Write as _, fs, time::Duration};

use cluster_tests::{Lockstep, Servers, binary, busybox_tar, line::contains_all, wait_for};

/// A busy machine can only raise a count, so a count above its limit is repeated more slowly.
const SILENCES: [u64; 4] = [40, 100, 250, 600];

const PROJECT: &str = "x-common: &common
  command: sh -c 'echo started; exec sleep 1000'
  restart: always
  stop_grace_period: 0s
  deploy: {update_config: {monitor: 100ms}}
secrets:
  password: {file: password}
configs:
  settings: {content: text}
volumes:
  data: {}
services:
  web:
    <<: *common
    build: .
    command: busybox httpd -f
    x-routes: ['http://${COMPOSE_PROJECT_NAME}.test:80']
    volumes: ['./password:/shipped:ro']
    secrets: [password]
    configs: [settings]
    depends_on: [db]
  db: {<<: *common, image: 'busybox:1', volumes: ['data:/data']}
  worker0: {<<: *common, image: '${COMPOSE_PROJECT_NAME}-web', depends_on: [web]}
";

/// A client on the laptop that reaches the server through a counting relay.
struct Remote<'a> {
    servers: &'a Servers,
    relay: Lockstep,
    /// The variables that select the server, as a prefix of a shell command.
    variables: String,
    /// The round trips before the first request.
    handshake: usize,
}

impl<'a> Remote<'a> {
    fn new(servers: &'a Servers, port: u16, variables: String) -> Self {
        let server = (servers.server(0).address(), port).into();
        let mut remote = Self {
            servers,
            relay: Lockstep::start(servers.laptop(), port, server),
            variables,
            handshake: 0,
        };

        let counts = SILENCES[..2]
            .iter()
            .map(|silence| remote.count("config ls", *silence).0);
        remote.handshake = counts.min().unwrap() - 1;
        remote
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let script = format!("cd shop; {} shoal {line}", self.variables);
        self.servers.try_sh(&script).success(line)
    }

    fn count(&self, line: &str, silence: u64) -> (usize, String) {
        let mut output = String::new();
        let silence = Duration::from_millis(silence);
        let count = self.relay.count(silence, || output = self.run(line));
        (count.saturating_sub(self.handshake), output)
    }

    #[track_caller]
    fn assert_at_most(&self, limit: usize, line: &str, expected: &[&str]) {
        let mut counts = Vec::new();
        for silence in SILENCES {
            let (count, output) = self.count(line, silence);
            contains_all(&output, expected);
            eprintln!("{line}: {count} round trips after {}", self.handshake);

            if count <= limit {
                return;
            }
            counts.push(count);
        }
        panic!("shoal {line} took {counts:?} round trips instead of {limit}");
    }
}

fn start_server() -> Servers {
    let servers = Servers::new(1);
    let server = servers.server(0);
    let image = busybox_tar(servers.home()).unwrap();
    let upload = |file, script: &str| {
        let mut command = server.command("sh");
        command.stdin(fs::File::open(file).unwrap());
        assert!(command.args(["-ec", script]).status().unwrap().success());
    };

    upload(
        binary(),
        "cd /usr/local/bin; cat >shoal; chmod +x shoal
        shoal daemon --local </dev/null >/var/log/shoal.log 2>&1 &",
    );
    let nodes = || server.try_sh("shoal node ls").stdout;
    wait_for("the daemon", nodes, |nodes| nodes.contains("node1"));
    upload(image, "shoal import - busybox:1");
    server.sh("shoal backup off");
    servers
}

#[test]
fn remote_commands_take_few_round_trips_however_many_services_there_are() {
    let servers = start_server();
    let write = |name: &str, text: &str| fs::write(servers.home().join("shop").join(name), text);
    fs::create_dir(servers.home().join("shop")).unwrap();
    write("compose.yaml", PROJECT).unwrap();
    write("password", "secret").unwrap();
    write(".dockerignore", "password").unwrap();
    write("Dockerfile", "FROM busybox:1\nCOPY Dockerfile /\n").unwrap();
    // The builder reads a file again while its modification time is recent.
    let age_files = servers.try_sh("touch -d '1 hour ago' shop/Dockerfile");
    age_files.success("touch");

    let access = servers
        .server(0)
        .sh("shoal ci enable --stack shop --allow image=busybox");
    let token = access.lines().find(|line| line.starts_with("SHOAL_TOKEN="));
    let with_token = format!("SHOAL_HOST=tcp://127.0.0.1:2376 {}", token.unwrap());
    let over_ssh = "SHOAL_HOST=ssh://root@127.0.0.1 COMPOSE_PROJECT_NAME=blog".to_owned();
    let remotes = [
        Remote::new(&servers, 2376, with_token),
        Remote::new(&servers, 22, over_ssh),
    ];

    let deploy = "deploy --yes --quiet --no-check";
    for remote in &remotes {
        remote.run(deploy);
        remote.assert_at_most(10, deploy, &["No changes to", ".test  1/1 ready"]);
        remote.assert_at_most(1, "status", &["No problems"]);
        remote.assert_at_most(1, "project ps", &["worker0"]);
        remote.assert_at_most(1, "project logs", &["started"]);
    }

    // A connection that is kept open needs no second login.
    let logins = || {
        servers
            .server(0)
            .sshd_log()
            .matches("Accepted publickey")
            .count()
    };
    let before = logins();
    let script =
        "export SHOAL_SSH_PERSIST=1m; shoal context create kept --docker host=ssh://root@node1
        shoal -c kept node ls; shoal -c kept node ls; shoal -c kept ps";
    servers.try_sh(script).success(script);
    assert_eq!(logins(), before + 1);

    // Each service waits for the one before it. Without replicas, they are quick to deploy.
    let mut project = PROJECT.to_owned();
    for number in 1..28 {
        let previous = number - 1;
        let options = format!("deploy: {{replicas: 0}}, depends_on: [worker{previous}]");
        writeln!(
            project,
            "  worker{number}: {{image: 'busybox:1', {options}}}"
        )
        .unwrap();
    }
    write("compose.yaml", &project).unwrap();
    for remote in &remotes {
        remote.run(deploy);
        remote.assert_at_most(10, deploy, &["No changes to"]);
    }
}
