//! Runs the manual's `sh` blocks as written, and checks that the commands, flags, scripts and pages
//! that it mentions exist.
use std::{env, fs};

use cluster_tests::{Cluster, Host, Manual, Runbook, busybox_tar, docker_archive, wait_for};

/// The start of a block's first line, and the strings that its output must contain.
type Step<'a> = (&'a str, &'a [&'a str]);

/// A page whose blocks are run in order.
struct Reading {
    page: &'static str,
    blocks: Vec<String>,
}

impl Reading {
    fn open(page: &'static str) -> Self {
        let runbook = Runbook::read(page).unwrap();
        let mut blocks: Vec<String> = runbook.scripts().map(str::to_owned).collect();
        blocks.reverse();
        Self { page, blocks }
    }

    /// The next block, whose first line is a comment that begins with `place`.
    #[track_caller]
    fn block(&mut self, place: &str) -> String {
        let block = self.blocks.pop().unwrap_or_default();
        let begins = block.starts_with(&format!("# {place}"));
        assert!(
            begins,
            "{}: expected the block {place:?}: {block}",
            self.page
        );
        block
    }

    /// Runs the next blocks on this host.
    #[track_caller]
    fn follow(&mut self, host: &mut Host, variables: &[(&str, &str)], steps: &[Step]) {
        for (place, shown) in steps {
            let block = self.block(place);
            let printed = host.operate(&block, variables);
            for part in *shown {
                assert!(
                    printed.contains(part),
                    "{}: {part:?} is not in the output of {place:?}:\n{printed}",
                    self.page
                );
            }
        }
    }

    #[track_caller]
    fn close(self) {
        let left = &self.blocks;
        assert!(left.is_empty(), "{}: not run: {left:#?}", self.page);
    }
}

#[test]
fn the_commands_in_the_manual_work_as_documented() {
    let mut cluster = Cluster::new(2);
    cluster.keep_default_bridges();
    // The pages also use the Docker CLI.
    let path = env::var_os("PATH").unwrap();
    let docker = env::split_paths(&path).map(|dir| dir.join("docker"));
    let docker = docker.into_iter().find(|docker| docker.exists()).unwrap();
    cluster.host_mut(0).operate("true", &[]);
    fs::copy(docker, cluster.host(0).dir().join("bin-of-shoal/docker")).unwrap();

    readme(cluster.host_mut(0));
    compose(cluster.host_mut(0));
    schedules(cluster.host_mut(0));
    volumes(cluster.host_mut(0));
    services(cluster.host_mut(0));
    networks(cluster.host_mut(0));
    monitoring(cluster.host_mut(0));
    logs(cluster.host_mut(0));
    containers(cluster.host_mut(0));
    offline(cluster.host_mut(0));
    from_swarm(&mut cluster);
    troubleshooting(cluster.host_mut(0));
}

fn readme(host: &mut Host) {
    let mut page = Reading::open("README.md");
    let steps: &[Step] = &[(
        "on a machine with Shoal installed",
        &[
            "is now a manager.",
            "3 out of 3 tasks",
            "web.3",
            "hostname: ",
        ],
    )];
    page.follow(host, &[], steps);
    page.close();

    host.shoal(&["service", "rm", "web"]);
}

fn compose(host: &mut Host) {
    let mut page = Reading::open("docs/compose.md");
    let steps: &[Step] = &[(
        "on a manager, in any directory",
        &[
            "GREETING: good day\n",
            "Create service site_page\n",
            "Service site_page converged\n",
            "Removing service site_page\n",
        ],
    )];
    page.follow(host, &[], steps);
    page.close();
}

fn schedules(host: &mut Host) {
    let mut page = Reading::open("docs/schedules.md");
    let steps: &[Step] = &[("on a manager: create a job", &["Next run:", "\trunning"])];
    page.follow(host, &[], steps);
    page.close();
}

/// The page's other block needs PostgreSQL, so `volumes::databases` runs it.
fn volumes(host: &mut Host) {
    let page = Runbook::read("docs/state.md").unwrap();
    assert_eq!(page.len(), 2);

    let create = page.block("NFS and other mounted volumes", "on the node");
    assert_eq!(host.operate(create, &[]), "media\nshare\nfiles\nscratch\n");
}

fn services(host: &mut Host) {
    let mut page = Reading::open("docs/services.md");
    let steps: &[Step] = &[
        ("on a manager: create a service", &["greeter\n"]),
        ("on a manager: limit each task to 64 MB", &[]),
    ];
    page.follow(host, &[], steps);
    page.close();
}

fn networks(host: &mut Host) {
    let mut page = Reading::open("docs/networks.md");
    let steps: &[Step] = &[
        (
            "on a manager: publish a port on each task's own node",
            &["direct.1"],
        ),
        ("on a manager: create a network that encrypts", &[]),
        ("on a manager: run a task in the host network", &[]),
    ];
    page.follow(host, &[], steps);
    page.close();
    let answer = || host.get("http://127.0.0.1:9100/");
    drop(wait_for(
        "an answer at the node's own port",
        answer,
        Result::is_ok,
    ));
}

/// The page's other blocks need a webhook, so `guides` runs them.
fn monitoring(host: &mut Host) {
    let mut page = Reading::open("docs/monitoring.md");
    let steps: &[Step] = &[(
        "on a manager: for scripts",
        &[
            "\"Name\":\"direct\"",
            "node1 Ready Leader\n",
            "\"Findings\":",
            "OK",
        ],
    )];
    page.follow(host, &[], steps);
}

fn logs(host: &mut Host) {
    let mut page = Reading::open("docs/logs.md");
    let steps: &[Step] = &[
        ("on a manager: keep three 10 MB log files", &[]),
        ("on a manager: send a service's logs", &[]),
        (
            "on a manager: show the events",
            &["service create", "\"Type\":\"service\""],
        ),
    ];
    page.follow(host, &[], steps);
    host.wait_running("chatty", 1);
    page.close();
}

fn containers(host: &mut Host) {
    let mut page = Reading::open("docs/containers.md");
    let steps: &[Step] = &[
        (
            "on any node: run a container in the background",
            &["hostname: ", "0.0.0.0:8085->80/tcp", "GET / 200"],
        ),
        ("on any node: connect two containers", &["64MiB", "page"]),
        (
            "on any node: remove the containers",
            &["page\napi\n", "app\n"],
        ),
    ];
    page.follow(host, &[], steps);
    page.close();
}

fn offline(host: &mut Host) {
    let app = docker_archive(host.dir(), "localhost:5000/team/app:1").unwrap();
    fs::copy(app, host.desk().join("app.tar")).unwrap();
    let files = busybox_tar(host.dir()).unwrap();
    fs::copy(files, host.desk().join("rootfs.tar")).unwrap();
    let mut page = Reading::open("docs/images.md");
    let steps: &[Step] = &[
        (
            "on a manager: load the image",
            &[
                "Loaded image: localhost:5000/team/app:1\n",
                "localhost:5000/team/app ",
            ],
        ),
        ("on a manager", &[]),
        (
            "on a manager: create an image from a tar archive",
            &["sha256:"],
        ),
    ];
    page.follow(host, &[], steps);
    page.close();
}

fn from_swarm(cluster: &mut Cluster) {
    // A Shoal swarm stands in for the old Docker swarm.
    cluster.host(1).shoal(&["swarm", "init"]);
    let made = "printf 'colour = blue\\n' | shoal config create site.conf -";
    cluster.host_mut(1).operate(made, &[]);
    let old = cluster.host(1).socket();

    let host = cluster.host_mut(0);
    let mut page = Reading::open("docs/from-swarm.md");
    let same: &[Step] = &[
        (
            "on a manager: use the Docker CLI with Shoal",
            &["Leader", "chatty"],
        ),
        ("on a manager of the new cluster", &["node1\n"]),
    ];
    page.follow(host, &[("NODE", "node1")], same);
    let new = "unix:///run/shoal/shoal.sock";
    let both = [("DOCKER_HOST", old.as_str()), ("SHOAL_HOST", new)];
    page.follow(
        host,
        &both,
        &[("on a machine where docker connects to the old swarm", &[])],
    );
    let config = host.json(&["config", "inspect", "site.conf"]);
    assert_eq!(config[0]["Spec"]["Data"], "Y29sb3VyID0gYmx1ZQo=");

    let volume = "/var/lib/docker/volumes/data/_data";
    let block = page.block("on the node");
    host.operate(
        &format!("mkdir -p {volume}; echo kept >{volume}/file\n{block}"),
        &[],
    );
    let moved = format!("{}/volumes/data/_data/file", host.data_root());
    assert_eq!(fs::read_to_string(moved).unwrap(), "kept\n");

    let stack = "services: {page: {image: shoal/hello}}\n";
    fs::write(host.desk().join("stack.yml"), stack).unwrap();
    let place = "on a manager of the new cluster, in the file's directory";
    page.follow(
        host,
        &[],
        &[(
            place,
            &["image: shoal/hello\n", "Creating service shop_page\n"],
        )],
    );
    page.close();
}

fn troubleshooting(host: &mut Host) {
    let mut page = Reading::open("docs/troubleshooting.md");
    let steps: &[Step] = &[
        (
            "on a manager: show why tasks are not running",
            &["chatty.1"],
        ),
        (
            "on a node: compare its kernel configuration",
            &["The kernel state matches the cluster state."],
        ),
        ("on the node", &["Images", "Total reclaimed space: "]),
        (
            "on the task's node",
            &["127.0.0.1/8", "task: chatty.1.", "hello\n", "cpu.stat <=="],
        ),
    ];
    page.follow(host, &[("SERVICE", "chatty")], steps);
    page.close();
}

#[test]
fn every_reference_in_the_manual_points_to_something_that_exists() {
    let manual = Manual::read().unwrap();
    let run = [
        "README.md",
        "docs/access.md",
        "docs/backup.md",
        "docs/certificates.md",
        "docs/ci.md",
        "docs/compose.md",
        "docs/confinement.md",
        "docs/containers.md",
        "docs/deploy.md",
        "docs/from-swarm.md",
        "docs/images.md",
        "docs/keys.md",
        "docs/logs.md",
        "docs/monitoring.md",
        "docs/networks.md",
        // `operations` runs the next page, which needs its cluster.
        "docs/operations.md",
        "docs/postgres-upgrade.md",
        "docs/previews.md",
        "docs/recover.md",
        "docs/routing.md",
        "docs/schedules.md",
        "docs/secrets.md",
        "docs/services.md",
        // `volumes::databases` runs the next page.
        "docs/state.md",
        // `access::team` runs the next page.
        "docs/team.md",
        "docs/troubleshooting.md",
        // `tutorial` runs the next page.
        "docs/tutorial.md",
        // `updates_slow` runs the next page.
        "docs/updates.md",
        // `operations` also runs the next page.
        "docs/upgrade.md",
        // `project::copy_data_slow` runs the next page.
        "docs/variables.md",
    ];
    assert_eq!(manual.with_commands(), run, "pages whose blocks are run");
    let wrong = manual.errors();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
