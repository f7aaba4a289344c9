//! The list of problems, the overview, `shoal status` and `shoal top`.

use std::{
    fs,
    process::{Command, Stdio},
    thread,
};

use cluster_tests::{
    Cluster, Host, binary, busybox_tar,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::Value;

const CREATE: &str = "service create -d --stop-grace-period 0s";
const IN_SHOP: &str = "--label com.docker.stack.namespace=shop";
const KEYS: &str = "status --format {{.Kind}}/{{.Object}}";

/// Each host has its own disk, or a nearly full disk on the test machine would be listed as a
/// problem.
const DISK_MIB: u32 = 200;

fn host_with_busybox() -> Host {
    let host = Host::new()
        .unwrap()
        .with_disk(DISK_MIB)
        .unwrap()
        .into_local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    host
}

fn create(host: &Host, options: &str, script: &str) {
    let line = format!("{CREATE} {options} busybox sh -c");
    let words: Vec<&str> = line.split(' ').chain([script]).collect();
    host.shoal(&words);
}

/// Waits until exactly these problems are listed.
#[track_caller]
fn wait_problems(host: &Host, keys: &[&str]) {
    let status = wait_for(
        &format!("the problems {keys:?}"),
        || try_shoal(host, KEYS),
        |status| status.stderr.is_empty() && status.stdout.lines().eq(keys.iter().copied()),
    );
    assert_eq!(status.status.code(), Some(i32::from(!keys.is_empty())));
}

#[test]
fn the_status_command_explains_service_failures_until_they_are_fixed() {
    let host = host_with_busybox();
    create(
        &host,
        "--name fine --label com.docker.stack.namespace=blog",
        "sleep 1000",
    );
    host.wait_running("fine", 1);
    contains_all(
        &shoal(&host, "status"),
        &["No problems. 1/1 nodes ready, 1 service"],
    );

    let greedy = format!("--name shop_api {IN_SHOP} --restart-delay 100ms --limit-memory 8m");
    // With enough memory the task must keep running, because a task that exits pauses the update.
    create(
        &host,
        &greedy,
        "dd if=/dev/zero of=/dev/null bs=64M count=1 && exec sleep 1000",
    );
    create(
        &host,
        "--name once --mode replicated-job --restart-condition none",
        "exit 3",
    );
    wait_problems(&host, &["crash_loop/shop_api", "run_failed/once"]);
    let fix = "$ shoal service update --limit-memory 16m shop_api";
    let expected = [
        "out of memory (limit 8 MiB)",
        fix,
        "non-zero exit (3)",
        "2 problems.",
    ];
    contains_all(&try_shoal(&host, "status").stdout, &expected);
    contains_all(&shoal(&host, "service ls"), &["(0/1 completed, 1 failed)"]);
    contains_all(
        &shoal(&host, "status --stack blog"),
        &["No problems. 1 service"],
    );
    refused(
        &try_shoal(&host, "status --stack blgo"),
        "nothing found in stack: blgo",
    );

    shoal(&host, "service rm once");
    shoal(
        &host,
        "service update --limit-memory 128m --update-monitor 1s shop_api",
    );
    wait_problems(&host, &[]);
    let log = wait_for(
        "the log entry",
        || host.log(),
        |log| log.contains("problem resolved: shop_api"),
    );
    contains_all(&log, &["problem: shop_api: failed"]);
}

#[test]
fn a_nearly_full_disk_counts_as_a_problem_until_space_is_freed() {
    let host = Host::new().unwrap().with_disk(DISK_MIB).unwrap();
    let host = host.with_args(&["--usage-interval", "1"]).into_local();
    let node = shoal(&host, "node ls --format {{.Hostname}}");
    let filler = host.path("disk/filler");
    let disk = nix::sys::statvfs::statvfs(host.path("disk").as_str()).unwrap();
    let free = usize::try_from(disk.blocks_available() * disk.fragment_size()).unwrap();
    fs::write(&filler, vec![1; free - (16 << 20)]).unwrap();
    wait_problems(&host, &[&format!("disk_full/{}", node.trim())]);
    fs::remove_file(filler).unwrap();
    wait_problems(&host, &[]);
}

#[test]
fn a_node_that_has_left_does_not_vouch_for_its_swarm() {
    let host = Host::local();
    shoal(&host, "swarm leave --force");

    let status = shoal(&host, "status");
    contains_all(&status, &["has left"]);
    assert!(!status.contains("No problems"), "{status}");
}

#[test]
fn the_status_command_works_on_every_kind_of_node() {
    let mut cluster = Cluster::with_hosts(3, |_, host| host.with_disk(DISK_MIB));
    contains_all(
        &shoal(cluster.host(2), "status"),
        &["No problems.", "not part of a swarm"],
    );
    cluster.form(2);
    contains_all(
        &shoal(cluster.host(2), "status"),
        &["No problems.", "run this on a manager"],
    );

    cluster.host_mut(2).kill_daemon();
    wait_problems(cluster.host(1), &["node_down/node3"]);
    let leader = cluster.leader(0);
    contains_all(&cluster.host(leader).log(), &["problem: node3: is down"]);
    cluster.host_mut(2).start();
    wait_problems(cluster.host(1), &[]);

    cluster.host_mut(0).kill_daemon();
    wait_problems(cluster.host(1), &["quorum_lost/swarm"]);
    wait_problems(cluster.host(2), &["node_disconnected/node3"]);
    cluster.host_mut(0).start();
    wait_problems(cluster.host(1), &[]);
}

fn names(overview: &Value, table: &str) -> Vec<String> {
    let rows = overview[table].as_array().into_iter().flatten();
    rows.map(|row| row["Name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn the_swarm_overview_endpoint_supports_paging_and_long_polling() {
    let host = Host::local();
    let unplaced = "--replicas 12 --constraint node.labels.absent==1";
    shoal(
        &host,
        &format!("{CREATE} --name shop_web {IN_SHOP} {unplaced} shoal/hello"),
    );
    shoal(
        &host,
        &format!("{CREATE} --name other --replicas 0 shoal/hello"),
    );
    let get = |query: &str| host.api("GET", &format!("/swarm/overview?{query}"), None);
    let page = wait_for(
        "the tasks",
        || get("tables=tasks,services,stacks&sort=name&offset=8&limit=2"),
        |page| page["Total"] == 12,
    );
    assert_eq!(names(&page, "Tasks"), ["shop_web.9", "shop_web.10"]);
    assert_eq!(names(&page, "Services"), ["shop_web", "other"]);
    assert_eq!(names(&page, "Stacks"), ["shop"]);
    assert_eq!(page["Counts"]["DesiredTasks"], 12);
    assert_eq!(get("tables=tasks&search=WEB.1")["Total"], 4);

    let of_stack = get("tables=services,nodes&stack=shop");
    assert_eq!(names(&of_stack, "Services"), ["shop_web"]);
    assert_eq!(of_stack["Nodes"], Value::Null);

    let query = "tables=services&service=other&stack=";
    let tag = get(query)["Tag"].as_str().unwrap().to_owned();
    let mut curl = host.in_network("curl");
    curl.args(["-sS", "--unix-socket", &host.path("shoal.sock")])
        .arg(format!("http://shoal/swarm/overview?{query}&after={tag}"));
    let waiting = thread::spawn(move || curl.output().unwrap().stdout);
    shoal(&host, "service scale -d shop_web=1");
    shoal(&host, "service update -d --image shoal/hello:2 other");
    let changed: Value = serde_json::from_slice(&waiting.join().unwrap()).unwrap();
    assert_eq!(changed["Services"][0]["Image"], "shoal/hello:2");
}

/// A terminal of a tmux server that has its own socket.
struct Tmux<'a>(&'a Host);

impl Tmux<'_> {
    fn command(&self, args: &[&str]) -> Command {
        let mut tmux = self.0.in_network("tmux");
        tmux.args(["-u", "-f", "/dev/null", "-S", &self.0.path("tmux.sock")])
            .args(args)
            .env("SHOAL", binary())
            .env("SHOAL_HOST", self.0.socket())
            .stdin(Stdio::null());
        tmux
    }

    #[track_caller]
    fn run(&self, args: &[&str]) -> String {
        let output = self.command(args).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Presses `keys`, and waits until the screen shows `expected`.
    #[track_caller]
    fn press(&self, keys: &[&str], expected: &str) -> String {
        self.run(&[&["send-keys"][..], keys].concat());
        let screen = || self.run(&["capture-pane", "-p"]);
        wait_for(expected, screen, |screen| screen.contains(expected))
    }
}

impl Drop for Tmux<'_> {
    fn drop(&mut self) {
        let _ = self.command(&["kill-server"]).output();
        let _ = fs::remove_file(self.0.path("tmux.sock"));
    }
}

#[test]
fn the_top_command_provides_an_interactive_view_of_services_and_tasks() {
    let host = host_with_busybox();
    contains_all(
        &try_shoal(&host, "top").refusal("top"),
        &["needs a terminal"],
    );
    create(&host, "--name web", r"printf 'ready\033[2J\n'; sleep 1000");
    host.wait_running("web", 1);
    let tmux = Tmux(&host);
    tmux.run(&["new-session", "-d", "-x", "80", "-y", "24", "sh"]);
    tmux.press(&["$SHOAL top", "Enter"], "healthy  1/1");
    shoal(&host, "service scale -d web=2");
    tmux.press(&[""], "healthy  2/2");
    tmux.press(&["Enter"], "web.2");
    tmux.press(&["l"], r"ready\x1b[2J");
    tmux.press(&["Left"], "[Tasks of web]");
    tmux.press(&["s"], "/ #");
    tmux.press(&["stty size", "Enter"], "24 80");
    tmux.press(&["exit", "Enter"], "[Tasks of web]");

    tmux.run(&["resize-window", "-x", "40", "-y", "12"]);
    let small = tmux.press(&["3"], "[3 Nodes]");
    assert!(
        small.lines().last().unwrap().starts_with("Enter open"),
        "{small}"
    );
    tmux.press(&["q"], "/ # exit\n#");
    tmux.press(&["stty -a | grep -o ' icanon' | rev", "Enter"], "nonaci");
}
