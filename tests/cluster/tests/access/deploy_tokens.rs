//! A deploy token cannot reach the host or another stack through the objects that it stores.

use std::fs;

use cluster_tests::{
    Host, Output, REGISTRY, Registry, binary,
    line::{contains_all, refused, shoal},
    wait_for,
};
use serde_json::{Value, json};

const STACK: &str = "com.docker.stack.namespace";
const ADDRESS: &str = "127.0.0.1:2376";

/// Returns a cluster of one node that accepts tokens.
pub(crate) fn manager() -> Host {
    let host = Host::new().unwrap().with_args(&["--api-addr", ADDRESS]);
    host.into_local()
}

/// A client that has only the address and a token.
pub(crate) struct Holder<'a> {
    pub(crate) host: &'a Host,
    pub(crate) token: String,
}

impl<'a> Holder<'a> {
    /// Creates a deploy token for the stack `shop`.
    pub(crate) fn new(host: &'a Host, name: &str, allow: &[&str]) -> Self {
        let spec = json!({"Name": name, "Role": "deploy", "Stack": "shop", "Allow": allow});
        let created = host.api("POST", "/swarm/tokens/create", Some(&spec));
        let token = created["Token"].as_str().unwrap().to_owned();
        Self { host, token }
    }

    pub(crate) fn shoal(&self, line: &str) -> Output {
        let mut command = self.host.in_network(binary());
        command
            .env("SHOAL_HOST", format!("tcp://{ADDRESS}"))
            .env("SHOAL_TOKEN", &self.token)
            .args(["--config", &self.host.path("holder-config")]);
        let output = command.args(line.split(' ')).output().unwrap();
        Output {
            status: output.status,
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Returns the response's body, followed by a space and its status.
    pub(crate) fn post(&self, path: &str, body: &Value) -> String {
        self.post_with(&[], path, body)
    }

    /// Like [`Self::post`], with more arguments for curl.
    pub(crate) fn post_with(&self, args: &[&str], path: &str, body: &Value) -> String {
        let mut curl = self.host.in_network("curl");
        curl.args(args);
        curl.args(["-sSk", "-w", " %{http_code}", "--json", &body.to_string()])
            .args(["-H", &format!("Authorization: Bearer {}", self.token)]);
        let output = curl.arg(format!("https://{ADDRESS}{path}")).output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }
}

/// Returns a service of the stack `shop` that has no tasks, with `changes` merged into it.
pub(crate) fn spec(name: &str, changes: &Value) -> Value {
    fn merge(into: &mut Value, from: &Value) {
        let Some(fields) = from.as_object() else {
            return into.clone_from(from);
        };
        for (key, value) in fields {
            merge(&mut into[key], value);
        }
    }
    let mut spec = json!({
        "Name": name,
        "Labels": {STACK: "shop"},
        "Mode": {"Replicated": {"Replicas": 0}},
        "TaskTemplate": {"ContainerSpec": {"Image": "shoal/hello"}},
    });
    merge(&mut spec, changes);
    spec
}

fn update_path(host: &Host, name: &str) -> String {
    let service = host.api("GET", &format!("/services/{name}"), None);
    format!(
        "/services/{name}/update?version={}",
        service["Version"]["Index"]
    )
}

#[track_caller]
fn assert_denied(response: &str, reason: &str) {
    assert!(
        response.ends_with(" 403") && response.contains(reason),
        "{reason}: {response}"
    );
}

/// Returns forbidden spec fragments. Each is paired with the `--allow` value or other text that its
/// error must contain.
fn refusals(secret: &str, config: &str) -> Vec<(&'static str, Value)> {
    let task = |task: Value| json!({"TaskTemplate": task});
    let container = |container: Value| task(json!({"ContainerSpec": container}));
    let mount = |kind: &str, source: &str, options: Value| {
        container(
            json!({"Mounts": [{"Type": kind, "Source": source, "Target": "/m", "VolumeOptions": options}]}),
        )
    };
    let driver = |driver: Value| mount("volume", "shop_data", json!({"DriverConfig": driver}));
    let mut discover = mount("bind", "/var/run/docker.sock", Value::Null);
    discover["Labels"] = json!({"shoal.socket": "discover"});
    let file = json!({"Name": "f", "UID": "0", "GID": "0", "Mode": 256});
    vec![
        ("bind=/srv/shop", mount("bind", "/srv/shop", Value::Null)),
        (
            "bind=/var/run/docker.sock",
            mount("bind", "/var/run/docker.sock", Value::Null),
        ),
        ("discover", discover),
        (
            "volume-driver=local",
            driver(json!({"Options": {"type": "none", "o": "bind", "device": "/srv"}})),
        ),
        ("volume-driver=plugin", driver(json!({"Name": "plugin"}))),
        (
            "volume=blog_data",
            mount("volume", "blog_data", Value::Null),
        ),
        (
            "cap=SYS_ADMIN",
            container(json!({"CapabilityAdd": ["CAP_SYS_ADMIN"]})),
        ),
        (
            "security-opt",
            container(json!({"Privileges": {"Seccomp": {"Mode": "unconfined"}}})),
        ),
        (
            "security-opt",
            container(json!({"Privileges": {"AppArmor": {"Mode": "disabled"}}})),
        ),
        (
            "sysctl=net.core.somaxconn",
            container(json!({"Sysctls": {"net.core.somaxconn": "9"}})),
        ),
        (
            "cap=SYS_NICE",
            container(json!({"Ulimits": [{"Name": "rtprio", "Soft": 99, "Hard": 99}]})),
        ),
        ("oom-score-adj", container(json!({"OomScoreAdj": -1}))),
        (
            "network=host",
            task(json!({"Networks": [{"Target": "host"}]})),
        ),
        (
            "network=shop_lookalike",
            task(json!({"Networks": [{"Target": "shop_lookalike"}]})),
        ),
        (
            "alias=blog_db",
            task(json!({"Networks": [{"Target": "edge", "Aliases": ["blog_db"]}]})),
        ),
        (
            "port=8080",
            json!({"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"}]}}),
        ),
        (
            "port=auto",
            json!({"EndpointSpec": {"Ports": [{"TargetPort": 80}]}}),
        ),
        (
            "log-driver=syslog",
            task(
                json!({"LogDriver": {"Name": "syslog", "Options": {"syslog-address": "udp://127.0.0.1:514"}}}),
            ),
        ),
        (
            "secret=shop_lookalike",
            container(
                json!({"Secrets": [{"SecretID": secret, "SecretName": "shop_lookalike", "File": file}]}),
            ),
        ),
        (
            "config=shop_lookalike",
            container(
                json!({"Configs": [{"ConfigID": config, "ConfigName": "shop_lookalike", "File": file}]}),
            ),
        ),
        (
            "secret=shop_lookalike",
            json!({"Labels": {"shoal.route": "http://shop.test:80,auth=shop_lookalike"}}),
        ),
        (
            "host=*.shop.test",
            json!({"Labels": {"shoal.route": "http://*.shop.test:80"}}),
        ),
        (
            "only {{.Task.Slot}}",
            mount("volume", "shop_{{.Node.ID}}", Value::Null),
        ),
        (
            "set the label",
            container(json!({"Labels": {STACK: "blog"}})),
        ),
    ]
}

/// Creates the objects of the stack `blog`, whose names look like those of `shop`. Returns the IDs of its secret and config.
fn create_blog(host: &Host) -> [String; 2] {
    shoal(host, "network create --driver overlay edge");
    shoal(
        host,
        &format!("network create --driver overlay --label {STACK}=blog shop_lookalike"),
    );
    let blog =
        json!({"Labels": {STACK: "blog"}, "TaskTemplate": {"Networks": [{"Target": "edge"}]}});
    host.api("POST", "/services/create", Some(&spec("blog_db", &blog)));
    let file = host.path("htpasswd");
    fs::write(&file, format!("user:$2b$05${}\n", "a".repeat(53))).unwrap();
    ["secret", "config"].map(|kind| {
        let id = shoal(
            host,
            &format!("{kind} create --label {STACK}=blog shop_lookalike {file}"),
        );
        id.trim().to_owned()
    })
}

#[test]
fn a_deploy_token_cannot_create_services_that_exceed_its_permissions() {
    let host = manager();
    let [secret, config] = create_blog(&host);
    let cases = refusals(&secret, &config);
    let mut allow: Vec<&str> = cases.iter().map(|(reason, _)| *reason).collect();
    allow.retain(|reason| !reason.contains(' '));
    allow.push("network=edge");
    let ci = Holder::new(&host, "ci", &["network=edge"]);
    let trusted = Holder::new(&host, "trusted", &allow);
    for (number, (reason, changes)) in cases.iter().enumerate() {
        let name = format!("shop_{number}");
        let (bad, good) = (spec(&name, changes), spec(&name, &json!({})));
        assert_denied(&ci.post("/services/create", &bad), reason);

        // The whole spec is checked, so the token cannot put its own code into an administrator's service.
        host.api("POST", "/services/create", Some(&bad));
        let path = update_path(&host, &name);
        let mut new_command = bad.clone();
        new_command["TaskTemplate"]["ContainerSpec"]["Args"] = json!(["other"]);
        assert_denied(&ci.post(&path, &new_command), reason);
        let updated = ci.post(&path, &good);
        assert!(updated.ends_with(" 200"), "{reason}: {updated}");

        let path = update_path(&host, &name);
        let rollback = format!("{path}&rollback=previous");
        assert_denied(&ci.post(&path, &bad), reason);
        assert_denied(&ci.post(&rollback, &good), reason);
        if allow.contains(reason) {
            let allowed = trusted.post(&rollback, &good);
            assert!(allowed.ends_with(" 200"), "{reason}: {allowed}");
        }
        host.api("DELETE", &format!("/services/{name}"), None);
    }
}

#[test]
fn a_deploy_token_needs_permission_to_run_jobs_with_extra_capabilities() {
    let host = manager();
    let job = json!({
        "Name": "shop_job",
        "Labels": {STACK: "shop", "shoal.schedule": "0 3 1 1 *"},
        "Mode": {"ReplicatedJob": {}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "shoal/hello", "CapabilityAdd": ["CAP_NET_ADMIN"]},
            "Placement": {"Constraints": ["node.hostname==none"]},
        },
    });
    host.api("POST", "/services/create", Some(&job));
    let run = |name: &str, allow: &[&str]| {
        Holder::new(&host, name, allow).post("/services/shop_job/run", &json!({}))
    };
    assert_denied(&run("ci", &[]), "--allow cap=NET_ADMIN");
    let allowed = run("trusted", &["cap=NET_ADMIN"]);
    assert!(allowed.ends_with(" 200"), "{allowed}");
}

#[test]
fn a_deploy_token_is_limited_to_the_objects_of_its_stack() {
    let host = manager();
    let [secret, _] = create_blog(&host);
    let ci = Holder::new(&host, "ci", &[]);
    let object =
        |name: &str, stack: &str| json!({"Name": name, "Labels": {STACK: stack}, "Data": "eA=="});
    for kind in ["secrets", "configs"] {
        let path = format!("/{kind}/create");
        assert_denied(
            &ci.post(&path, &object("blog_key", "shop")),
            "must start with shop_",
        );
        assert_denied(
            &ci.post(&path, &object("shop_key", "blog")),
            "set the label",
        );
        assert!(
            ci.post(&path, &object("shop_key", "shop"))
                .ends_with(" 201")
        );
        let stored = host.api("GET", &format!("/{kind}/shop_key"), None);
        let path = format!(
            "/{kind}/shop_key/update?version={}",
            stored["Version"]["Index"]
        );
        assert_denied(
            &ci.post(&path, &object("shop_key", "blog")),
            "set the label",
        );
    }
    let path = format!("/secrets/{secret}/update?version=1&replace=1");
    assert_denied(
        &ci.post(&path, &object("shop_lookalike", "shop")),
        "access denied",
    );
    // A dry run must not reveal whether a guess matches another stack's secret.
    let check = json!({"Secrets": [object("shop_lookalike", "shop")]});
    contains_all(
        &ci.post("/swarm/check", &check),
        &["does not belong to the stack"],
    );

    let network = |flags: &str| {
        ci.shoal(&format!(
            "network create --driver overlay --label {STACK}=shop {flags}"
        ))
    };
    refused(&network("blog_default"), "must start with shop_");
    refused(&network("--subnet 10.9.0.0/16 shop_wide"), "--allow subnet");
    network("shop_default").success("network create");

    let good = spec("shop_web", &json!({}));
    assert_denied(
        &ci.post("/services/create", &spec("web", &json!({}))),
        "must start with shop_",
    );
    assert!(ci.post("/services/create", &good).ends_with(" 201"));
    let moved = spec("shop_web", &json!({"Labels": {STACK: "blog"}}));
    assert_denied(
        &ci.post(&update_path(&host, "shop_web"), &moved),
        "set the label",
    );
    let taken = spec("blog_db", &json!({}));
    assert_denied(
        &ci.post(&update_path(&host, "blog_db"), &taken),
        "access denied",
    );
}

#[test]
fn a_deploy_token_cannot_forge_a_recorded_deployment() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);
    let (file, stack) = (host.path("record"), format!("--label {STACK}=shop"));
    fs::write(&file, json!([spec("shop_web", &json!({}))]).to_string()).unwrap();
    let record = |flags: &str| ci.shoal(&format!("config create {stack} {flags} {file}"));
    refused(
        &record("--label shoal-stack.deployment=1 shop_deployment-1"),
        "are reserved",
    );

    // An ordinary config cannot be turned into a deployment record by an update.
    record("shop_plain").success("config create");
    let stored = host.api("GET", "/configs/shop_plain", None);
    let path = format!(
        "/configs/shop_plain/update?version={}",
        stored["Version"]["Index"]
    );
    ci.post(
        &path,
        &json!({"Labels": {STACK: "shop", "shoal-stack.deployment": "1"}}),
    );
    assert_eq!(host.api("GET", "/configs/shop_plain", None), stored);
    let history = host.api("GET", "/swarm/deployments?stack=shop", None);
    assert_eq!(history["Records"], json!([]));
}

#[test]
fn redeploying_restores_an_image_that_a_token_holder_replaced() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);
    let file = host.path("compose.yaml");
    let compose = "services:\n  web:\n    image: shoal/hello\n    deploy: {replicas: 0}\n";
    fs::write(&file, compose).unwrap();
    let deploy = format!("deploy -f {file} -p shop --yes --quiet");
    shoal(&host, &deploy);
    let stored = || host.api("GET", "/services/shop_web", None)["Spec"].clone();
    let run = |line: &str| ci.shoal(line).success(line);

    run("service update -d --env-add A=1 shop_web");
    assert_eq!(stored()["Labels"]["com.docker.stack.image"], "shoal/hello");
    run("service update -d --no-resolve-image --image 127.0.0.1:1/other:1 shop_web");
    shoal(&host, &deploy);
    let image = stored()["TaskTemplate"]["ContainerSpec"]["Image"].to_string();
    assert!(image.contains("shoal/hello"), "{image}");
}

/// Waits until a task of `service` has an error that contains `text`.
#[track_caller]
fn wait_rejected(host: &Host, service: &str, text: &str) {
    let is_rejected = |task: &Value| {
        task["Status"]["Err"]
            .as_str()
            .is_some_and(|err| err.contains(text))
    };
    wait_for(
        text,
        || host.tasks(service),
        |tasks| tasks.iter().any(is_rejected),
    );
}

const CREATE: &str = "service create -d --restart-condition none --stop-grace-period 0s --label com.docker.stack.namespace=shop";

#[test]
fn a_deploy_token_cannot_gain_privileges_through_volumes_or_exec() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &["exec"]);
    let options = format!("-o type=none -o o=bind -o device={}", host.dir().display());
    shoal(
        &host,
        &format!("volume create --label {STACK}=blog shop_foreign"),
    );
    shoal(
        &host,
        &format!("volume create --label {STACK}=shop {options} shop_bind"),
    );
    for name in ["shop_foreign", "shop_bind", "shop_new"] {
        let line = format!("{CREATE} --name {name} --mount source={name},target=/data shoal/hello");
        ci.shoal(&line).success(&line);
    }
    wait_rejected(&host, "shop_foreign", "does not belong to the stack");
    wait_rejected(
        &host,
        "shop_bind",
        "options that the service does not declare",
    );
    host.wait_running("shop_new", 1);
    let volume = host.api("GET", "/volumes/shop_new", None);
    assert_eq!(volume["Labels"][STACK], "shop");

    shoal(
        &host,
        &format!("{CREATE} --name shop_admin --cap-add NET_ADMIN shoal/hello"),
    );
    host.wait_running("shop_admin", 1);
    let exec = |service: &str| {
        ci.post(
            &format!("/containers/{service}.1/exec"),
            &json!({"Cmd": ["/hello"]}),
        )
    };
    assert!(exec("shop_new").ends_with(" 201"));
    assert_denied(&exec("shop_admin"), "--allow cap=NET_ADMIN");

    // The node accepts these volumes in an administrator's tasks.
    for volume in ["shop_foreign", "shop_bind"] {
        let name = format!("{volume}_admin");
        shoal(
            &host,
            &format!("{CREATE} --name {name} --mount source={volume},target=/data shoal/hello"),
        );
        host.wait_running(&name, 1);
        assert_denied(&exec(&name), &format!("--allow volume={volume}"));
    }
    let trusted = Holder::new(&host, "trusted", &["exec", "volume=shop_bind"]);
    let command = json!({"Cmd": ["/hello"]});
    let allowed = trusted.post("/containers/shop_bind_admin.1/exec", &command);
    assert!(allowed.ends_with(" 201"), "{allowed}");
}

#[test]
fn token_restrictions_still_apply_after_an_administrator_rolls_back() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);
    shoal(
        &host,
        &format!("volume create --label {STACK}=blog shop_foreign"),
    );
    let file = host.path("compose.yaml");
    let web = "{image: shoal/hello, volumes: ['foreign:/m'], deploy: {replicas: 0}}";
    fs::write(
        &file,
        format!("{{services: {{web: {web}}}, volumes: {{foreign: }}}}"),
    )
    .unwrap();
    let line = format!("deploy -p shop --yes --no-check -f {file}");
    ci.shoal(&line).success(&line);
    shoal(&host, "service rm shop_web");

    shoal(&host, "deploy -p shop --yes --quiet --rollback 1");
    shoal(&host, "service scale -d shop_web=1");
    wait_rejected(&host, "shop_web", "does not belong to the stack");
}

#[test]
fn a_token_needs_registry_access_to_use_a_cached_private_image() {
    let host = manager();
    let registry = Registry::start(&host, true);
    registry.push("private", "1");
    registry.push("other", "1");
    let [private, other] = ["private", "other"].map(|name| format!("{REGISTRY}/{name}:1"));
    let login = json!({"auths": {REGISTRY: {"auth": "ZGl2ZXI6b3BlbiBzZXNhbWU="}}});
    let log_in = |directory: &str| {
        fs::create_dir_all(host.path(directory)).unwrap();
        fs::write(
            host.path(&format!("{directory}/config.json")),
            login.to_string(),
        )
        .unwrap();
    };
    log_in("docker-config");
    host.docker(&["pull", "--quiet", &private]);
    let ci = Holder::new(&host, "ci", &[]);
    let run = |line: &str| ci.shoal(line).success(line);
    run(&format!("{CREATE} --name shop_guest {private} sleep 600"));
    wait_rejected(
        &host,
        "shop_guest",
        "a deploy token needs access to the registry",
    );

    log_in("holder-config");
    run(&format!(
        "{CREATE} --name shop_web --with-registry-auth {private} sleep 600"
    ));
    run(&format!(
        "{CREATE} --name shop_next --with-registry-auth {private} sleep 600"
    ));
    host.wait_running("shop_web", 1);
    run(&format!(
        "service update -d --no-resolve-image --image {other} shop_next"
    ));
    wait_rejected(
        &host,
        "shop_next",
        "a deploy token needs access to the registry",
    );

    // The image name exists in the registry, but on this node an administrator has tagged a private
    // image with it.
    host.docker(&["tag", &private, &other]);
    run(&format!(
        "{CREATE} --name shop_tag --with-registry-auth --no-resolve-image {other} sleep 600"
    ));
    wait_rejected(&host, "shop_tag", "is not from a registry");

    drop(registry);
    run("service scale -d shop_web=2");
    host.wait_running("shop_web", 2);
}

#[test]
fn a_deploy_token_cannot_use_the_lock_of_another_stack() {
    let host = manager();
    let ci = Holder::new(&host, "ci", &[]);

    for (stack, expected) in [("blog", "lease_lost"), ("shop", " 201")] {
        let lease = host.api(
            "POST",
            "/swarm/leases/create",
            Some(&json!({"Name": stack})),
        );
        let header = format!("X-Shoal-Lease: {}", lease["ID"].as_str().unwrap());
        let response = ci.post_with(
            &["-H", &header],
            "/services/create",
            &spec("shop_web", &json!({})),
        );
        contains_all(&response, &[expected]);
    }
}

#[test]
fn a_deployment_warns_if_its_token_expires_soon() {
    let host = &manager();
    let file = host.path("compose.yaml");
    fs::write(&file, "services: {web: {image: shoal/hello}}").unwrap();

    for (days, warns) in [(13, true), (15, false)] {
        let line = format!("token create ci{days} --role deploy --stack shop --expires {days}d");
        let token = shoal(host, &line).trim().to_owned();
        let output = Holder { host, token }.shoal(&format!("deploy --plan -p shop -f {file}"));

        let warning = format!("the token ci{days} expires at");
        assert_eq!(output.stderr.contains(&warning), warns, "{output:?}");
        output.success("deploy");
    }
}
