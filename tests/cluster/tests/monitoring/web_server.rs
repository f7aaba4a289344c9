//! The web page's server against real daemons, without a browser, and the types of its script.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use cluster_tests::{
    Cluster, Host, binary, cache,
    line::{contains_all, create, load_busybox, refused, shoal, try_shoal},
    send, wait_for,
};
use nix::sys::signal::Signal;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Returns the standard output, whatever the exit status.
fn printed(command: &mut Command) -> String {
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the text between `before` and the next semicolon or line end.
#[track_caller]
fn after<'a>(text: &'a str, before: &str) -> &'a str {
    let (_, rest) = text
        .split_once(before)
        .unwrap_or_else(|| panic!("no {before} in {text}"));
    rest.split([';', '\r']).next().unwrap()
}

/// A viewer outside the cluster who has signed in at the first node.
pub(crate) struct Viewer<'a> {
    cluster: &'a Cluster,
    address: String,
    cookie: String,
    key: String,
}

impl<'a> Viewer<'a> {
    pub(crate) fn new(cluster: &'a Cluster, token_arguments: &str) -> Self {
        let token = shoal(cluster.host(0), &format!("token create {token_arguments}"));
        let mut viewer = Self {
            cluster,
            address: format!("{}:2376", cluster.addr(0)),
            cookie: String::new(),
            key: String::new(),
        };
        let form = format!("token={}", token.trim());
        let response = printed(viewer.curl("sign-in").args(["--data", &form]));
        after(&response, "set-cookie: ").clone_into(&mut viewer.cookie);
        after(&response, "#key=").clone_into(&mut viewer.key);
        viewer
    }

    fn curl(&self, path: &str) -> Command {
        let mut curl = self.cluster.client().command("curl");
        curl.args(["-sSikN", "--noproxy", "*", "--max-time", "60"])
            .args(["-H", &format!("Cookie: {}", self.cookie)])
            .args(["-H", &format!("Origin: https://{}", self.address)])
            .arg(format!("https://{}/ui/{path}", self.address));
        curl
    }

    fn stream(&self, view: &str) -> Command {
        let separator = if view.contains('?') { '&' } else { '?' };
        self.curl(&format!("stream/{view}{separator}key={}", self.key))
    }

    /// Returns the first rendering of a view.
    fn view(&self, view: &str) -> String {
        let mut curl = Running(self.stream(view).stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(curl.0.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        lines.find(|line| line.starts_with("data: ")).unwrap()
    }

    pub(crate) fn act(&self, form: &str) -> String {
        printed(
            self.curl("action")
                .args(["--data", &format!("{form}&key={}", self.key)]),
        )
    }

    fn shell(&self, task: &str, line: &str, wanted: &str) -> String {
        let path = format!(
            "/ui/terminal?task={task}&rows=11&columns=150&key={}",
            self.key
        );
        let mut python = self.cluster.client().command("/usr/bin/python3");
        python.arg(format!("{ROOT}/tests/web/shell.py"));
        printed(python.args([&self.address, &path, &self.cookie, line, wanted]))
    }
}

/// Ends its process when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_web_ui_enforces_the_permissions_of_an_access_token() {
    let cluster = Cluster::with_hosts(2, |_, host| Ok(host.with_args(&["--api-addr", ":2376"])));
    cluster.form(1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    load_busybox(worker);
    let options = "--detach --no-resolve-image --name app --constraint node.role==worker --label com.docker.stack.namespace=shop";
    create(manager, options, "echo '<b>started'; sleep 1000 & wait");
    cluster.wait_running(0, "app", 1);
    let task = manager.tasks("app").remove(0);
    let container = task["Status"]["ContainerStatus"]["ContainerID"]
        .as_str()
        .unwrap();
    let task = task["ID"].as_str().unwrap();

    let reader = Viewer::new(&cluster, "--role read reader");
    let scale = "action=scale&target=app&replicas=2";
    assert!(reader.act(scale).starts_with("HTTP/1.1 403"));
    contains_all(
        &reader.shell(task, "id", "uid="),
        &["Failed to start a shell"],
    );
    for view in ["", "service?name=app", "events"] {
        contains_all(&reader.view(view), &["reader", ">app<"]);
        assert!(!printed(&mut reader.curl(view)).contains(">app<"));
    }
    let stranger = Viewer::new(&cluster, "--role deploy --stack blog --allow exec stranger");
    contains_all(&stranger.view("services"), &["No services"]);
    assert!(!stranger.act(scale).starts_with("HTTP/1.1 200"));
    contains_all(
        &stranger.shell(task, "id", "uid="),
        &["Failed to start a shell"],
    );

    let owner = Viewer::new(
        &cluster,
        "--role deploy --stack shop --allow exec --allow image=busybox owner",
    );
    let screen = owner.shell(task, "echo \"<$(stty size)>\"; sleep 777", "11 150");
    contains_all(&screen, &["&lt;11 150&gt;"]);
    let processes = || shoal(worker, &format!("top {container}"));
    wait_for("the shell to end with its tab", processes, |list| {
        list.lines().count() == 3
    });

    let file = manager.path("stream");
    let mut stream = reader.stream("logs?name=app");
    let mut stream = Running(
        stream
            .stdout(fs::File::create(&file).unwrap())
            .spawn()
            .unwrap(),
    );
    let wait_event = |text: &str| {
        wait_for(
            text,
            || fs::read_to_string(&file).unwrap(),
            |events| events.contains(text),
        )
    };
    contains_all(&wait_event("&lt;b&gt;started"), &["app.1"]);
    contains_all(&owner.act(scale), &["HTTP/1.1 200", "Scaling app to 2."]);
    wait_event("app.2");
    contains_all(&shoal(manager, "audit"), &["owner", "stranger"]);

    shoal(manager, "token rm reader");
    stream.0.wait().unwrap();
    assert!(printed(&mut reader.curl("")).starts_with("HTTP/1.1 401"));
}

#[test]
fn the_login_link_for_the_web_ui_works_only_once() {
    let mut host = Host::new().unwrap().into_local();
    let mut command = host.in_network(binary());
    command.args(["--host", &host.socket(), "web", "--port", "8099"]);
    let mut server = Running(command.stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines();
    let link = lines.next().unwrap().unwrap();
    let base = link.split_once("sign-in").unwrap().0;
    assert!(base.starts_with("http://127.0.0.1:8099/"), "{link}");
    refused(
        &try_shoal(&host, "web --port 8099"),
        "failed to listen on 127.0.0.1:8099",
    );

    let get = |host: &Host, url: &str, cookie: &str| {
        let cookie = format!("Cookie: {cookie}");
        printed(
            host.in_network("curl")
                .args(["-sSi", "--noproxy", "*", "-H", &cookie, url]),
        )
    };
    let opened = get(&host, &link, "");
    let cookie = after(&opened, "set-cookie: ");
    assert!(get(&host, &link, "").starts_with("HTTP/1.1 401"));
    contains_all(&get(&host, base, cookie), &["HTTP/1.1 200", "Leader"]);
    host.kill_daemon();
    contains_all(
        &get(&host, base, cookie),
        &["HTTP/1.1 502", "Cannot connect"],
    );
    host.start();
    assert!(get(&host, base, cookie).starts_with("HTTP/1.1 200"));

    send(server.0.id(), Signal::SIGINT);
    assert!(server.0.wait().unwrap().success());
}

#[test]
fn the_javascript_of_the_web_ui_passes_type_checking() {
    let scripts = ["page", "shell"].map(|name| format!("{ROOT}/crates/web/src/assets/{name}.js"));
    for script in &scripts {
        assert!(fs::read_to_string(script).unwrap().lines().count() < 400);
    }

    let mut tsc = Command::new("node");
    tsc.arg(
        cache()
            .unwrap()
            .join("typescript/usr/share/nodejs/typescript/bin/tsc"),
    )
    .args("--noEmit --allowJs --checkJs --strict --skipLibCheck --target es2022".split(' '));
    let output = tsc.args(scripts).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_restore_on_the_page_starts_no_second_database_server_unless_that_is_accepted() {
    let cluster = Cluster::with_hosts(1, |_, host| Ok(host.with_args(&["--api-addr", ":2376"])));
    cluster.form(1);
    let host = cluster.host(0);
    load_busybox(host);
    for (image, replicas) in [("postgres:15.1", 2), ("postgres:15.2", 1)] {
        shoal(host, &format!("tag busybox:1 {image}"));
        let file = serde_json::json!({"x-restore-points": "all", "volumes": {"data": {}}, "services": {"db": {
            "image": image,
            "entrypoint": ["sh", "-c", "touch /var/lib/postgresql/data/row; httpd -f; exec postgres"],
            "stop_signal": "SIGKILL",
            "volumes": ["data:/var/lib/postgresql/data"],
            "deploy": {"update_config": {"monitor": "200ms"}},
        }}});
        fs::write(host.path("compose.yaml"), file.to_string()).unwrap();
        let path = host.path("compose.yaml");
        shoal(host, &format!("deploy --yes -p shop -f {path}"));
        shoal(host, &format!("service scale -d shop_db={replicas}"));
    }

    let viewer = Viewer::new(&cluster, "--role admin owner");
    let list = viewer.view("restore-points?name=shop");
    let point = after(&list, "point=").split(['"', '\\']).next().unwrap();
    contains_all(
        &viewer.view(&format!("restore-points?name=shop&point={point}")),
        &["writers:shop_data"],
    );

    let form = format!("action=restore-point&target=shop&point={point}&accept=on");
    contains_all(&viewer.act(&form), &["Nothing was restored"]);
    contains_all(
        &viewer.act(&format!("{form}&accept-0=writers:shop_data")),
        &["Restoring shop"],
    );
}
