//! The cluster deploys a repository from a confined checkout.

use std::{fs, os::unix::fs::symlink, process::Command};

use cluster_tests::{
    GitServer, Host, Output,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

pub(super) const QUICK: &str = "command: sleep 1000, restart: always, stop_grace_period: 0s, deploy: {update_config: {monitor: 100ms}}";
pub(super) const BUSYBOX: [&str; 2] = ["--allow", "image=busybox"];
pub(super) const SYNC: &str = "project -p shop sync";

pub(super) fn start() -> (Host, GitServer) {
    let host = Host::local();
    load_busybox(&host);
    let git = GitServer::start(host.network(), "127.0.0.1");
    (host, git)
}

/// Returns a project whose service `web` also has `keys`.
pub(super) fn project(keys: &str) -> String {
    format!("services:\n  web: {{image: 'busybox:1', {QUICK}, {keys}}}\n")
}

pub(super) fn deploy_line(git: &GitServer) -> String {
    format!("deploy -y -p shop -f {}/compose.yaml", git.work().display())
}

#[track_caller]
pub(super) fn fails_with(output: &Output, wanted: &[&str]) {
    let text = format!("{}{}", output.stdout, output.stderr);
    assert!(
        output.status.code() == Some(1) && !text.contains("MARKER"),
        "{output:?}"
    );
    contains_all(&text, wanted);
}

pub(super) fn wait_for_no_checkout(host: &Host) {
    let left = || {
        fs::read_dir(format!("{}/shoal-follow", host.data_root()))
            .unwrap()
            .count()
    };
    wait_for("the removal of the checkouts", left, |count| *count == 0);
}

#[test]
fn a_repository_cannot_read_the_managers_files() {
    let (host, git) = start();
    // Every user of the host may read these files.
    let markers = tempfile::tempdir().unwrap();
    let outside = markers.path().to_str().unwrap();
    fs::write(format!("{outside}/env"), "LEAK=MARKER\n").unwrap();
    fs::write(format!("{outside}/other.yaml"), project("hostname: MARKER")).unwrap();
    fs::write(
        format!("{outside}/Dockerfile"),
        "FROM busybox:1\nENV LEAK=MARKER\n",
    )
    .unwrap();
    assert!(
        Command::new("chmod")
            .args(["-R", "a+rX", outside])
            .status()
            .unwrap()
            .success()
    );
    symlink(outside, git.work().join("link")).unwrap();

    let up = format!("../../../../../../../..{outside}");
    for (text, error) in [
        (
            project(&format!("env_file: {outside}/env")),
            "project -p shop env set --from-file",
        ),
        (project("env_file: link/env"), "link/env"),
        (format!("include: [{up}/other.yaml]"), "other.yaml"),
        (
            project("extends: {file: link/other.yaml, service: web}"),
            "other.yaml",
        ),
        (
            project("secrets: [s]") + "secrets: {s: {file: link/env}}",
            "follow --store PATH",
        ),
        (
            project("configs: [c]") + &format!("configs: {{c: {{file: {up}/env}}}}"),
            "not in the repository",
        ),
        (project(&format!("build: {outside}")), "is not a directory"),
        (
            project("volumes: ['./link:/in:ro']"),
            "not in the repository",
        ),
        (
            project("volumes: ['/checkout:/in:ro']"),
            "temporary checkout",
        ),
        (project("environment: {A: $PATH}"), "shop env set PATH"),
    ] {
        git.write("compose.yaml", &text);
        git.push("Read a file of the manager");
        fails_with(&git.follow(&host, "shop", "", &["--admin"]), &[error]);
    }

    assert_eq!(shoal(&host, "service ls -q"), "");
    wait_for_no_checkout(&host);
}

#[test]
fn taking_turns_with_an_administrator_restarts_only_what_has_changed() {
    let (host, git) = start();
    let compose = format!(
        "x-shoal-mounts: {{./init: files}}
services:
  db: {{build: ., {QUICK}, configs: [c], volumes: ['data:/data', './init:/init:ro']}}
  cache: {{image: 'busybox:1', {QUICK}}}
configs: {{c: {{file: settings}}}}
volumes: {{data: }}
"
    );
    git.write("compose.yaml", &compose);
    git.write(
        "Dockerfile",
        "FROM busybox:1\nCOPY version* /\nRUN cat /proc/uptime >/built\n",
    );
    for name in ["version", "init/schema", "settings"] {
        git.write(name, "1");
    }
    git.push("Start");
    assert!(
        Command::new("chmod")
            .args(["-R", "g+w"])
            .arg(git.work())
            .status()
            .unwrap()
            .success()
    );
    shoal(&host, &deploy_line(&git));
    let tasks = || ["shop_db", "shop_cache"].map(|name| host.tasks(name).len());

    git.write("README", "Not a source of the image");
    git.push("Explain");
    git.follow(&host, "shop", "#main", &BUSYBOX)
        .success("follow");
    assert_eq!(tasks(), [1, 1]);

    for (path, count) in [("version", 2), ("init/schema", 3)] {
        git.write(path, "2");
        git.push("Change a source");
        shoal(&host, SYNC);
        assert_eq!(shoal(&host, &format!("exec shop_db cat /{path}")), "2");
        assert_eq!(tasks(), [count, 1]);
    }
    contains_all(
        &shoal(&host, "project -p shop history"),
        &["follow:shop", "git:main", "Change a source"],
    );
    contains_all(&shoal(&host, "audit"), &["follow:shop"]);
    contains_all(&shoal(&host, &deploy_line(&git)), &["No changes"]);
    shoal(&host, "project -p shop unfollow");
    fs::create_dir(git.work().join("init/empty")).unwrap();
    shoal(&host, &deploy_line(&git));
    assert_eq!(tasks(), [4, 1]);
    git.follow(&host, "shop", "#main", &BUSYBOX)
        .success("follow");

    git.write(".gitignore", "*.key");
    git.write("version.key", "private");
    shoal(&host, &deploy_line(&git));
    let plan = git.follow(&host, "shop", "#main", &["--admin", "--plan"]);
    contains_all(&plan.success("the plan"), &["built without ./version.key,"]);

    git.write("init/ca.key", "private");
    git.write("init/tls.key", "private");
    shoal(&host, &deploy_line(&git));
    git.push("Ignore keys");
    fails_with(
        &try_shoal(&host, &format!("{SYNC} --resume")),
        &["would lose /init/ca.key, /init/tls.key"],
    );

    // Release 0.4.0 wrote no such label.
    shoal(
        &host,
        "service update -d --label-rm shoal-stack.sources shop_db",
    );
    fails_with(
        &try_shoal(&host, &format!("{SYNC} --retry")),
        &["--accept setting:shop_db:/init"],
    );
}

#[test]
fn content_that_git_has_not_fetched_matters_only_if_the_project_uses_it() {
    let (host, git) = start();
    let pointer = &format!(
        "version https://git-lfs.github.com/spec/v1\noid sha256:{:064}\nsize 1\n",
        0
    );
    for (name, text) in [
        ("compose.yaml", &*project("")),
        ("media/.gitattributes", "*.png filter=lfs"),
        ("media/logo.png", pointer),
        ("conf/.gitattributes", "*.ini filter=crypt"),
        ("conf/app.ini", "scrambled"),
        (
            ".gitmodules",
            "[submodule \"theme\"]\npath = theme\nurl = ../theme.git",
        ),
        ("Dockerfile", "FROM busybox:1\nCOPY media /media"),
    ] {
        git.write(name, text);
    }
    let first = git.push("Start");
    fs::create_dir(git.work().join("theme")).unwrap();
    git.git(&[
        "update-index",
        "--add",
        "--cacheinfo",
        &format!("160000,{first},theme"),
    ]);
    git.push("Add a submodule");
    git.follow(&host, "shop", "", &BUSYBOX).success("follow");

    for (keys, hazard) in [
        ("volumes: ['./media:/in:ro']", "setting:media/logo.png"),
        ("build: .", "setting:media/logo.png"),
        ("volumes: ['./theme:/in:ro']", "setting:theme"),
        ("volumes: ['./conf:/in:ro']", "secret:conf/app.ini"),
    ] {
        let text = project(keys);
        let is_built = keys.starts_with("build");
        git.write(
            "compose.yaml",
            &if is_built {
                text.replace("image: 'busybox:1', ", "")
            } else {
                text
            },
        );
        fails_with(&try_shoal(&host, &deploy_line(&git)), &[hazard]);
        git.push("Use it");
        // The server has no Git LFS.
        let cause = hazard.replace("setting:media/logo.png", "needs a Git LFS file");
        fails_with(&try_shoal(&host, SYNC), &[&cause]);
    }
}

#[test]
fn the_kept_checkout_of_a_large_repository_equals_a_new_one() {
    let (host, git) = start();
    git.write("compose.yaml", &project("volumes: ['./site:/site:ro']"));
    git.write(".gitignore", "key\n");
    let script = |text: &str| git.shell(&host, text).success(text);
    script(
        "mkdir -p bulk site/old site/swap; for n in $(seq 1100); do echo $n >bulk/$n; done
        cd site; for name in a.txt b old/c swap/d run key; do echo 1 >$name; done",
    );
    git.push("Add the site");
    let flags = [
        &BUSYBOX[..],
        &["--store", &format!("{}/site/key", git.work().display())],
    ]
    .concat()
    .join(" ");
    let keys = serde_json::json!({"Source": git.url()});
    let keys = host.api("POST", "/swarm/stacks/shop/follow/keys", Some(&keys));
    git.authorize(keys["DeployKey"].as_str().unwrap());
    script(&format!(
        "shoal project -p shop follow $REPOSITORY -y {flags}"
    ));

    let kept = |name: &str| {
        let pattern = format!("{}/shoal-follow/*/root/checkout/{name}", host.data_root());
        script(&format!("stat -c '%i %z' {pattern} || true"))
    };
    let list = "find . | sort; find . -type f -perm -100; find . -type f | sort | xargs md5sum";
    let push = |change: &str| {
        script(&format!("cd site; {change}"));
        git.push("Change the site");
        shoal(&host, SYNC);
        let inside = host.shoal(&["exec", "shop_web", "sh", "-c", &format!("cd /site; {list}")]);
        assert_eq!(
            inside,
            script(&format!("cd site; export LC_ALL=C; {list}")),
            "{change}"
        );
        assert_eq!(kept("site/key"), "");
    };

    let first = kept("bulk/1");
    push("echo 2 >b; rm -r old swap; echo 2 >swap; chmod +x run");
    push("rm swap b; mkdir swap; echo 3 >swap/e; ln -s swap b");
    assert!(!first.is_empty() && kept("bulk/1") == first, "{first}");

    // New attributes convert a file whose object has not changed.
    push("echo '*.txt text eol=crlf' >../.gitattributes; printf '1\\r\\n' >a.txt");
}
