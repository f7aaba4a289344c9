//! `shoal machine`, against a fake of the providers' APIs whose servers are real test servers.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Child, Stdio},
    time::Duration,
};

use cluster_tests::{
    Output, Servers, busybox_tar, cache,
    line::{contains_all, refused},
    wait_up_to,
};
use serde_json::{Value, json};

const CLOUDS: [&str; 2] = ["hetzner", "digitalocean"];
const QUICK: &str = "--yes --no-check --no-packages";
/// Ends a creation when its servers are ready for the installation.
const UNTIL_SSH: &str = "--yes --binary absent";

struct Cloud<'a> {
    servers: &'a Servers,
    process: Child,
    /// The script that selects this provider.
    settings: String,
}

impl<'a> Cloud<'a> {
    fn start(servers: &'a Servers, provider: &str, faults: &Value) -> Self {
        let pool = servers.servers().iter().map(|server| {
            let shell = server.command("sh");
            let words = [shell.get_program()].into_iter().chain(shell.get_args());
            json!({"address": server.address(), "shell": words.map(|word| word.to_str()).collect::<Vec<_>>()})
        });
        let mut python = servers.command("/usr/bin/python3");
        python
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/programs/cloud.py"))
            .arg(pool.collect::<Value>().to_string());
        let mut process = python.stdout(Stdio::piped()).spawn().unwrap();
        let url = BufReader::new(process.stdout.take().unwrap())
            .lines()
            .next()
            .unwrap()
            .unwrap();

        let token = "t".repeat(64);
        let settings = match provider {
            "hetzner" => format!("export HCLOUD_TOKEN={token} HCLOUD_ENDPOINT={url}/v1"),
            "digitalocean" => {
                format!("export DIGITALOCEAN_TOKEN={token} DIGITALOCEAN_API_URL={url}")
            }
            _ => format!(
                "echo 'exec curl -s --data-binary @- {url}/external/$1' | sed '1i#!/bin/sh' >bin/shoal-machine-{provider}; chmod +x bin/shoal-machine-*"
            ),
        };
        let cloud = Self {
            servers,
            process,
            settings,
        };
        cloud.set(faults);
        cloud
    }

    fn set(&self, faults: &Value) {
        fs::write(self.servers.home().join("faults.json"), faults.to_string()).unwrap();
    }

    fn state(&self) -> Value {
        serde_json::from_slice(&fs::read(self.servers.home().join("state.json")).unwrap()).unwrap()
    }

    fn names(&self) -> Vec<String> {
        let state = self.state();
        let all = state["servers"].as_array().unwrap().iter();
        let mut names = all
            .map(|own| own["name"].as_str().unwrap().to_owned())
            .collect::<Vec<_>>();
        names.sort();
        names
    }

    fn try_sh(&self, script: &str) -> Output {
        self.servers.try_sh(&format!("{}; {script}", self.settings))
    }

    #[track_caller]
    fn sh(&self, script: &str) -> String {
        self.try_sh(script).success(script)
    }
}

impl Drop for Cloud<'_> {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn a_cluster_is_created_repaired_and_deleted(provider: &str) {
    let servers = &Servers::new(4);
    let cloud = Cloud::start(servers, provider, &json!({"rough": true}));
    let output = cloud.sh(&format!(
        "shoal machine create --provider {provider} {QUICK} a b c"
    ));
    eprintln!("{output}");
    contains_all(
        &output,
        &[
            "create a at",
            "small (2 CPUs, 4 GB of memory",
            "4.00 ",
            &format!("The current context is {provider}."),
        ],
    );
    let busybox = busybox_tar(servers.home()).unwrap();
    let project = "services: {db: {image: 'busybox:1', command: sleep 1d, stop_signal: SIGKILL, volumes: ['data:/data'], \
        deploy: {placement: {constraints: [node.hostname==a]}}}}\nvolumes: {data: }";
    fs::write(servers.home().join("compose.yaml"), project).unwrap();
    cloud.sh(&format!(
        "shoal import {} busybox:1; shoal deploy -yq -p shop; shoal exec shop_db touch /data/row",
        busybox.display()
    ));

    let as_job = "export $(shoal ci enable --stack shop | grep ^SHOAL_)";
    refused(
        &cloud.try_sh(&format!("{as_job}; shoal machine create {QUICK} d")),
        "cannot add nodes",
    );

    let state = cloud.state();
    assert_eq!([&state["creations"], &state["unprotected"]], [3, 0]);
    assert!(!state.to_string().contains("shoal-boot-key"), "{state}");
    for server in &servers.servers()[..3] {
        contains_all(
            &state["firewalls"].to_string(),
            &[&server.address().to_string()],
        );
        // The cluster never gets the token.
        assert_eq!(
            server.sh(&format!(
                "grep -rl {} /var/lib/shoal/swarm /etc/shoal || true",
                "t".repeat(64)
            )),
            ""
        );
    }

    eprintln!(
        "{}",
        cloud.sh(&format!(
            "shoal machine replace {QUICK} a; shoal exec shop_db ls /data/row; shoal machine ls"
        ))
    );
    assert_eq!(cloud.names(), ["a-2", "b", "c"]);

    // The next server gets the address of the deleted one.
    let address = |name: &str| {
        cloud.sh(&format!(
            "shoal machine ls --format '{{{{.Name}}}} {{{{.Address}}}}' | sed -n 's/^{name} //p'"
        ))
    };
    let server = |address: String| {
        servers
            .servers()
            .iter()
            .find(|own| own.address().to_string() == address.trim())
            .unwrap()
    };
    let used = ["a-2", "b", "c"].map(|name| server(address(name)));
    servers
        .servers()
        .iter()
        .filter(|own| used.iter().all(|used| used.name() != own.name()))
        .for_each(cluster_tests::Server::wipe);
    used[1].sh("test -d /run/sshd-test; kill -9 -1");
    let nodes = || {
        cloud
            .try_sh("shoal machine ls --format '{{.Name}}:{{.Node}}'")
            .stdout
    };
    wait_up_to(Duration::from_mins(2), "b to be down", nodes, |text| {
        text.contains("b:down")
    });
    // Nothing shows what the disk of a dead server has.
    let removal = || cloud.try_sh("shoal machine rm --yes b");
    refused(&removal(), "shoal machine replace b");
    let replacement = || cloud.sh(&format!("shoal machine replace {QUICK} b"));
    contains_all(&replacement(), &["b: powered off", "b-2 has replaced b"]);
    contains_all(&replacement(), &["Server b is kept"]);
    refused(&removal(), "its disk may have later writes");
    assert_eq!(cloud.names(), ["a-2", "b", "b-2", "c"]);
    cloud.sh("shoal machine rm --yes --discard-data b");
    assert_eq!(nodes(), "a-2:ready\nb-2:ready\nc:ready\n");

    refused(
        &cloud.try_sh("shoal machine rm --yes a-2"),
        "--discard-data",
    );
    refused(
        &cloud.try_sh("shoal machine rm --yes a-2 b-2 c"),
        "no node would remain",
    );
    refused(
        &cloud.try_sh("shoal --config other machine rm --yes c"),
        "no cluster is selected",
    );
    cloud.sh("shoal node retire --yes --force c");
    refused(
        &cloud.try_sh("shoal machine rm --yes c"),
        "retired with --force",
    );
    assert_eq!(cloud.names(), ["a-2", "b-2", "c"]);
    cloud.sh("shoal machine rm --yes b-2; shoal exec shop_db ls /data/row");

    contains_all(
        &cloud.sh("shoal machine rm --yes --discard-data a-2 c"),
        &["Removed the context"],
    );
    assert_eq!(
        [&cloud.state()["servers"], &cloud.state()["firewalls"]],
        [&json!([]); 2]
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_cluster_at_hetzner_is_created_repaired_and_deleted() {
    a_cluster_is_created_repaired_and_deleted("hetzner");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_cluster_at_digitalocean_is_created_repaired_and_deleted() {
    a_cluster_is_created_repaired_and_deleted("digitalocean");
}

fn a_killed_client_leaves_one_server_for_each_name(provider: &str) {
    let servers = &Servers::new(4);
    for request in 1.. {
        let cloud = Cloud::start(servers, provider, &json!({"kill_at": request}));
        let create = format!("echo $$ >pid; exec shoal machine create {UNTIL_SSH} a b");
        if cloud.try_sh(&create).status.code().is_some() {
            eprintln!("{provider}: killed after each of {} requests", request - 1);
            assert!(request > 15);
            break;
        }

        let second = cloud.try_sh(&create);
        refused(&second, "absent");
        contains_all(
            &second.stderr,
            &["Still billed:", "a (small, 4.00", "b (small, 4.00"],
        );
        assert_eq!(cloud.names(), ["a", "b"], "after request {request}");
        let state = cloud.state();
        assert_eq!([&state["creations"], &state["unprotected"]], [2, 0]);
        assert_eq!(state["firewalls"].as_array().unwrap().len(), 2);
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_client_that_is_killed_after_any_request_to_hetzner_creates_each_server_once() {
    a_killed_client_leaves_one_server_for_each_name("hetzner");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_client_that_is_killed_after_any_request_to_digitalocean_creates_each_server_once() {
    a_killed_client_leaves_one_server_for_each_name("digitalocean");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_failed_creation_names_its_cause_and_what_is_billed() {
    let servers = &Servers::new(1);
    for provider in CLOUDS {
        let cloud = Cloud::start(servers, provider, &json!({}));
        let create =
            |flags: &str| cloud.try_sh(&format!("shoal machine create {flags} a </dev/null"));
        let wrong = format!(
            "HCLOUD_TOKEN=x DIGITALOCEAN_TOKEN=x shoal machine create --provider {provider} a"
        );
        refused(&cloud.try_sh(&wrong), "_TOKEN to a token");
        refused(&create("--type huge"), "the cheapest in");
        refused(&create("--location moon"), "choose one of: f");
        refused(&create("A"), "invalid server name");
        refused(&create(""), "Nothing was created");
        assert_eq!(cloud.state()["firewalls"], json!([]));

        for (faults, text) in [
            (
                json!({"refuse": "resource_limit_exceeded"}),
                "resource limit exceeded",
            ),
            (
                json!({"refuse": "resource_unavailable"}),
                "resource unavailable",
            ),
            (json!({"fail": true}), "failed"),
        ] {
            cloud.set(&faults);
            let output = create("--yes");
            refused(&output, text);
            contains_all(&output.stderr, &["none is billed"]);
            assert_eq!(cloud.names(), [""; 0]);
        }

        cloud.set(&json!({"impostor": true}));
        let output = create("--yes");
        refused(&output, "another host key");
        contains_all(&output.stderr, &["Still billed"]);
        assert_eq!(
            cloud.sh("shoal machine ls --format {{.Name}}:{{.Node}}"),
            "a:none\n"
        );
        cloud.sh("shoal machine rm --yes a");
        assert_eq!(cloud.names(), [""; 0]);
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_providers_own_clients_work_against_the_fake_and_their_servers_are_never_touched() {
    let (servers, cache) = (&Servers::new(1), cache().unwrap());
    let hcloud = format!(
        "{}/hcloud/usr/bin/hcloud --poll-interval 50ms server",
        cache.display()
    );
    let pydo = |code: &str| {
        format!(
            "{}/pydo/bin/python -c \"import os, time, pydo; \
             d = pydo.Client(os.environ['DIGITALOCEAN_TOKEN'], endpoint=os.environ['DIGITALOCEAN_API_URL']).droplets; \
             o = dict(enforce_https=False); {code}\"",
            cache.display()
        )
    };
    let clients = [
        [
            format!("{hcloud} create --name theirs --type small --image debian-13"),
            format!("{hcloud} list"),
            format!("{hcloud} delete theirs"),
        ],
        [
            pydo(
                "d.create(body=dict(name='theirs', size='small', image='debian-13-x64'), **o); time.sleep(1)",
            ),
            pydo("print(d.list(**o))"),
            pydo("d.destroy(d.list(**o)['droplets'][0]['id'], **o)"),
        ],
    ];
    for (provider, [create, list, delete]) in CLOUDS.into_iter().zip(clients) {
        let cloud = Cloud::start(servers, provider, &json!({}));
        cloud.sh(&create);
        refused(
            &cloud.try_sh("shoal machine create --yes theirs"),
            "Shoal has not created it",
        );
        refused(
            &cloud.try_sh("shoal machine rm --yes --discard-data theirs"),
            "found no server",
        );
        refused(
            &cloud.try_sh(&format!("shoal machine create {UNTIL_SSH} ours")),
            "absent",
        );
        assert_eq!(cloud.sh("shoal machine ls --format {{.Name}}"), "ours\n");
        contains_all(&cloud.sh(&list), &["theirs", "ours"]);
        cloud.sh(&delete);
        assert_eq!(cloud.names(), ["ours"]);
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_external_program_is_a_provider() {
    let servers = &Servers::new(2);
    let cloud = Cloud::start(servers, "own", &json!({}));
    refused(
        &cloud.try_sh("shoal machine ls --provider typo"),
        "unknown provider",
    );
    cloud.sh(&format!("shoal machine create --provider own {QUICK} a"));
    contains_all(
        &cloud.sh(&format!("shoal machine create --provider own {QUICK} b")),
        &["join the cluster own"],
    );
    cloud.sh("shoal machine rm --provider own --yes b");
    assert_eq!(cloud.sh("shoal node ls --format {{.Hostname}}"), "a\n");
    assert_eq!(cloud.names(), ["a"]);
}
