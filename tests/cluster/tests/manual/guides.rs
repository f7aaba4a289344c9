//! Runs the examples in the guides to tokens, CI, alerts and production.

use std::{fs, process::Command};

use cluster_tests::{Cluster, Host, Runbook, Webhook, line::contains_all, wait_for};

/// Returns the `sh` blocks of a page. Their number is fixed, so that a new block needs a test.
#[track_caller]
pub(super) fn examples<const N: usize>(page: &str) -> [String; N] {
    let runbook = Runbook::read(page).unwrap();
    let scripts: Vec<String> = runbook.scripts().map(str::to_owned).collect();
    scripts.try_into().expect("the page's number of blocks")
}

/// A manager that accepts tokens, and a client that has one.
struct TokenClient {
    cluster: Cluster,
    token: String,
}

impl TokenClient {
    /// Runs `create` on a new manager, and waits until it accepts the printed token.
    fn new(create: &str) -> Self {
        let mut cluster =
            Cluster::with_hosts(1, |_, host| Ok(host.with_args(&["--api-addr", ":2376"])));
        cluster.form(1);
        let token = cluster.host_mut(0).operate(create, &[]).trim().to_owned();

        let mut client = Self { cluster, token };
        client.wait_for_output("shoal node ls", "Leader");
        client
    }

    /// Runs `script` after the guide's line that selects the manager and the token.
    #[track_caller]
    fn run(&mut self, script: &str) -> String {
        let page = Runbook::read("docs/access.md").unwrap();
        let mut lines = page.block("Create a token", "on the client").lines();
        let export = lines.find(|line| line.starts_with("export ")).unwrap();

        let manager = self.cluster.addr(0).to_string();
        let variables = [
            ("MANAGER", manager.as_str()),
            ("TOKEN", self.token.as_str()),
            ("no_proxy", "*"),
        ];
        let host = self.cluster.host_mut(0);
        host.operate(&format!("{export}\n{script}"), &variables)
    }

    /// Repeats a command that may fail until its output or its error contains `text`.
    #[track_caller]
    fn wait_for_output(&mut self, command: &str, text: &str) {
        let script = format!("{command} 2>&1 || true");
        wait_for(text, || self.run(&script), |output| output.contains(text));
    }

    /// Runs a command that must fail, and returns its output and its error.
    #[track_caller]
    fn error_of(&mut self, command: &str) -> String {
        self.run(&format!("! {command} 2>&1"))
    }
}

#[test]
fn the_token_created_in_the_access_guide_is_read_only() {
    let [create, list_nodes, curl, revoke] = examples("docs/access.md");
    let mut client = TokenClient::new(&create);

    contains_all(&client.run(&list_nodes), &["node1"]);
    contains_all(&client.run(&curl), &["\"support\"", "\"read\""]);
    let error = client.error_of("shoal node update --availability drain node1");
    contains_all(&error, &["access denied"]);

    let listed = client.cluster.host_mut(0).operate(&revoke, &[]);
    contains_all(&listed, &["support", "read"]);
    client.wait_for_output("shoal node ls", "revoked");
}

#[test]
fn the_deploy_token_in_the_confinement_guide_is_restricted_as_documented() {
    let [create] = examples("docs/confinement.md");
    let mut client = TokenClient::new(&create);
    let file = "services: {web: {image: shoal/hello, ports: ['${PORT}:80']}}\n";
    fs::write(client.cluster.host(0).desk().join("stack.yml"), file).unwrap();
    let deploy = |stack: &str, port: u16| {
        format!("PORT={port} shoal stack deploy --detach -c stack.yml {stack}")
    };

    let error = client.error_of(&deploy("blog", 8080));
    contains_all(&error, &["access denied"]);
    let error = client.error_of(&deploy("shop", 9090));
    contains_all(&error, &["--allow port=9090"]);

    client.run(&deploy("shop", 8080));
    client.cluster.wait_running(0, "shop_web", 1);
}

#[test]
fn the_ci_example_needs_only_an_address_and_a_token() {
    let [enable, deploy] = examples("docs/ci.md");
    let [enable_previews, preview, remove] = examples("docs/previews.md");
    let mut host = Host::local();
    let compose = "name: shop\nservices: {web: {image: shoal/hello, deploy: {update_config: {monitor: 100ms}}}}\n";

    let [production, previews] = [enable, enable_previews].map(|script| host.operate(&script, &[]));
    let file = host.desk().join("compose.yaml");
    fs::write(&file, compose).unwrap();
    let mut job = |secrets: &str, script: &str| {
        let variables: Vec<_> = secrets
            .lines()
            .filter_map(|line| line.split_once('='))
            .collect();
        host.operate(&format!("PREVIEW=pr-7\n{script}"), &variables)
    };

    contains_all(
        &job(&production, &deploy),
        &["tcp://", "Deployed shop (deployment 1)"],
    );
    contains_all(&job(&previews, &preview), &["EXPIRES", "in 3 days"]);
    contains_all(&job(&previews, &remove), &["Removed service pr-12_web"]);

    let [environments, workflow] = ci_files();
    fs::write(&file, format!("{compose}{environments}")).unwrap();
    let steps = workflow
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- run: "));
    let steps: Vec<&str> = steps.filter(|step| step.starts_with("shoal ")).collect();
    contains_all(&job(&production, steps[0]), &["Deployed shop"]);
    contains_all(&job(&previews, steps[1]), &["Deployed pr-7"]);
    contains_all(&job(&previews, steps[2]), &["Removed service pr-7_web"]);
}

/// Returns the YAML blocks of the guide to CI.
fn ci_files() -> [String; 2] {
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/ci.md")).unwrap();
    let blocks = page
        .split("```")
        .filter_map(|part| part.strip_prefix("yaml"));
    blocks
        .map(str::to_owned)
        .collect::<Vec<_>>()
        .try_into()
        .unwrap()
}

#[test]
fn the_github_workflow_passes_actionlint() {
    let [_, workflow] = ci_files();
    let script = r#"printf %s "$1" | "${XDG_CACHE_HOME:-$HOME/.cache}/shoal-tests/actionlint/bin/actionlint" -"#;

    let output = Command::new("sh")
        .args(["-c", script, "sh", &workflow])
        .output()
        .unwrap();

    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_documented_commands_send_alerts_to_a_webhook() {
    // `pages` runs the first block.
    let [_, alert, heartbeat] = examples("docs/monitoring.md");
    let mut host = Host::local();
    let receiver = Webhook::start(host.network()).unwrap();
    let url = |path: &str| format!("http://127.0.0.1:{}{path}", receiver.port());

    let printed = host.operate(&alert, &[("WEBHOOK", url("/slack").as_str())]);
    contains_all(
        &printed,
        &["ops\nThe receiver accepted the test message.\n", "slack"],
    );
    receiver.wait("/slack", "this is a test message");

    host.operate(&heartbeat, &[("MONITOR_URL", url("/ping").as_str())]);
    contains_all(&receiver.wait("/ping", "").head, &["GET /ping"]);
}
