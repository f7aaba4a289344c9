//! `shoal project run` and `shoal project forward`, from a client that has only a deploy token.

use std::{
    fs,
    process::{Child, Command, Stdio},
};

use cluster_tests::{
    Cluster, binary, busybox_tar,
    line::{contains_all, shoal},
    wait_for,
};

const COMPOSE: &str = r#"
services:
  db:
    image: busybox:1
    command: [sh, -c, "echo $$A >/data/index.html; httpd -p 127.0.0.1:80 -h /data; exec nc -ll -p 7 -e cat"]
    stop_signal: SIGKILL
    environment: {A: file, B: file}
    volumes: [data:/data]
    secrets: [key]
    deploy:
      update_config: {monitor: 1ms}
volumes:
  data:
secrets:
  key: {file: compose.yaml}
"#;

pub(super) struct Shop {
    pub(super) cluster: Cluster,
    token: String,
}

/// A client in the background. It is killed when it is dropped.
pub(super) struct Background {
    child: Child,
    log: String,
}

impl Shop {
    /// Deploys the project on the only worker.
    pub(super) fn new(managers: usize) -> Self {
        let cluster = Cluster::with_hosts(managers + 1, |_, host| {
            Ok(host.with_args(&["--api-addr", ":2376"]))
        });
        cluster.form(managers);
        cluster.import("busybox:1", busybox_tar);
        let token = shoal(
            cluster.host(0),
            "token create ci --role deploy --stack shop --allow exec",
        );
        let shop = Self {
            cluster,
            token: token.trim().to_owned(),
        };
        shop.deploy(COMPOSE);
        shop
    }

    fn deploy(&self, compose: &str) {
        let (host, file) = (
            self.cluster.host(0),
            self.cluster.host(0).path("compose.yaml"),
        );
        let placement = "deploy:\n      placement: {constraints: [node.role==worker]}";
        fs::write(&file, compose.replace("deploy:", placement)).unwrap();
        let output = shoal(host, &format!("deploy -p shop -f {file} --yes --prune"));
        assert!(!output.contains("-run-"), "{output}");
    }

    /// In `script`, `$P` is the command `shoal project`. It connects to the last manager.
    fn command(&self, script: &str) -> Command {
        let manager = self.cluster.addr(self.cluster.len() - 2);
        let mut command = self.cluster.client().command("bash");
        command
            .args(["-c", &format!("exec 2>&1; {script}")])
            .env("P", format!("{} project -p shop", binary().display()))
            .env("SHOAL_HOST", format!("tcp://{manager}:2376"))
            .env("SHOAL_TOKEN", &self.token)
            .env("DOCKER_CONFIG", self.cluster.host(0).path("remote-config"))
            .current_dir(self.cluster.host(0).dir())
            .stdin(Stdio::null());
        command
    }

    #[track_caller]
    pub(super) fn check(&self, script: &str, code: i32, text: &str) {
        let output = self.command(script).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.code() == Some(code) && printed.contains(text),
            "{script}: {output:?}"
        );
    }

    /// Starts a subcommand, and waits until it prints `text`.
    pub(super) fn start(&self, line: &str, text: &str) -> Background {
        let child = self
            .command(&format!("exec $P {line} >$$.log 2>&1"))
            .spawn()
            .unwrap();
        let log = self.cluster.host(0).path(&format!("{}.log", child.id()));
        let client = Background { child, log };
        wait_for(line, || client.output(), |output| output.contains(text));
        client
    }

    /// Returns the names of the worker's containers, and of all tasks.
    pub(super) fn names(&self) -> String {
        let last = self.cluster.len() - 1;
        let containers = shoal(self.cluster.host(last), "ps -a --format {{.Names}}");
        containers
            + &shoal(
                self.cluster.host(last - 1),
                "stack ps shop --format {{.Name}}",
            )
    }
}

impl Background {
    pub(super) fn spawn(mut command: Command, log: String, text: &str) -> Self {
        let file = fs::File::create(&log).unwrap();
        command
            .stdin(Stdio::null())
            .stderr(file.try_clone().unwrap());
        let child = command.stdout(file).spawn().unwrap();
        let client = Self { child, log };
        wait_for(text, || client.output(), |output| output.contains(text));
        client
    }

    fn output(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    #[track_caller]
    pub(super) fn ends(mut self, code: i32, text: &str) {
        let status = wait_for(
            "the client to exit",
            || self.child.try_wait().unwrap(),
            Option::is_some,
        );
        assert_eq!(status.unwrap().code(), Some(code), "{}", self.output());
        contains_all(&self.output(), &[text]);
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) const SLEEPER: &str = "run db sh -c 'echo began; exec sleep 600'";

#[test]
fn a_token_runs_commands_and_forwards_ports() {
    let shop = Shop::new(1);
    let manager = shop.cluster.host(0);
    shop.check(
        "$P run --rm -T -e B=flag -u 7 -w /data db sh -c \
         'echo $A $B $(id -u) * $(ls /run/secrets) $(echo hi | nc db 7); exit 42'",
        42,
        "file flag 7 index.html key hi\n",
    );
    shop.check(
        "head -c 9M /dev/urandom >in; $P run --entrypoint cat db <in | cmp - in",
        0,
        "",
    );
    shop.check("$P run db missing", 127, "missing");
    shop.check("$P run db", 1, "a second copy");
    shop.check(
        "script -qec \"stty rows 31 cols 97; $P run db stty size\" /dev/null",
        0,
        "31 97",
    );

    let forward = shop.start("forward db 8080:80 7", "Ctrl-C");
    shop.check("$P forward db 8080:80", 1, "address already in use");
    shop.check("timeout 60 busybox nc 127.0.0.1 7 <in | cmp - in", 0, "");
    shop.check(
        "curl -sSfZ --parallel-immediate 'http://127.0.0.1:8080/?[1-8]'",
        0,
        "",
    );
    let before = shop.cluster.client().get("http://127.0.0.1:8080").unwrap();

    // Both outlive a deployment that replaces the task and its secret.
    let sleeper = shop.start(SLEEPER, "began");
    shop.deploy(&COMPOSE.replace("A: file", "A: new"));
    assert_ne!(
        shop.cluster.client().get("http://127.0.0.1:8080").unwrap(),
        before
    );
    for line in ["status", "service ls"] {
        assert!(
            !cluster_tests::line::try_shoal(manager, line)
                .stdout
                .contains("-run-")
        );
    }
    shop.check(&format!("kill -TERM {}", sleeper.pid()), 0, "");
    sleeper.ends(143, "began");

    shoal(manager, "service scale shop_db=0 --detach");
    shop.check(
        "$P run db sh -c 'echo $A /data/*'",
        0,
        "new /data/index.html",
    );

    let sleeper = shop.start(SLEEPER, "began");
    shoal(manager, "token rm ci");
    sleeper.ends(125, "may not have finished");
    forward.ends(1, "revoked");
    let containers = || shoal(shop.cluster.host(1), "ps -a");
    wait_for("the removal", containers, |list| !list.contains("-run-"));
}

#[test]
fn a_service_in_a_profile_runs_without_being_deployed() {
    let shop = Shop::new(1);
    let host = shop.cluster.host(0);
    let tools = "services:
  tool:
    build: {context: tool, dockerfile_inline: \"FROM scratch\\nADD root.tar /\"}
    profiles: [tools]
    volumes: [data:/data]
    secrets: [own]
  admin: {image: 'busybox:1', profiles: [admin], volumes: ['/etc:/host']}
secrets:
  own: {environment: OWN}
";
    fs::write(host.path("tools.yaml"), tools).unwrap();
    fs::create_dir(host.path("tool")).unwrap();
    fs::rename(
        busybox_tar(host.path("tool").as_ref()).unwrap(),
        host.path("tool/root.tar"),
    )
    .unwrap();

    let run = "$P -f compose.yaml -f tools.yaml run";
    for secret in ["first", "second"] {
        let command = "sh -c 'ls /data; cat /run/secrets/own'";
        let script = format!("echo [$(OWN={secret} {run} tool {command})]");
        shop.check(&script, 0, &format!("[index.html {secret}]"));
    }
    shop.check(&format!("{run} admin true"), 1, "--allow");
    shop.check(&format!("{run} other true"), 1, "has no service");
    assert_eq!(shoal(host, "service ls --format {{.Name}}"), "shop_db\n");
}
