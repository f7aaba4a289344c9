//! A deployed project starts to follow its repository, and stays the same project.

use cluster_tests::{
    GitServer, Host, REGISTRY, Registry,
    line::{contains_all, shoal, try_shoal},
    wait_for,
};

use super::checkouts::{BUSYBOX, QUICK, SYNC, fails_with, project, start};

/// Stores `*.crypt` as git-crypt does.
const ENCRYPT: &str = r#"git config filter.crypt.clean "printf '\\000GITCRYPT\\000'; base64"; echo '*.crypt filter=crypt' >.gitattributes"#;

const FILES: &str = "shoal exec shop_web sh -c 'cd /run/secrets; stat -c \"%n %a %u:%g\" * /site/*; cat * /site/*; env | grep -v HOSTNAME | sort'";

/// Deploys a project with ports, host paths, two env files, secret files and the API socket.
fn deploy_home(host: &Host, git: &GitServer) {
    let socket = host.path("shoal.sock");
    git.write(
        "compose.yaml",
        &format!(
            "name: shop
x-shoal-mounts: {{./site: files}}
secrets: {{key: {{file: ./api.key}}, pay: {{file: ./pay.crypt}}}}
networks: {{default: {{name: backend}}}}
services:
  web:
    <<: {{image: 'busybox:1', {QUICK}}}
    ports: ['8096:80']
    environment: {{TOKEN: $TOKEN, MODE: debug}}
    env_file: web.env
    secrets: [key, pay]
    volumes: ['${{MEDIA}}:/media', '{socket}:/run/docker.sock', './site:/site:ro']
    depends_on: {{migrate: {{condition: service_completed_successfully}}}}
  migrate: {{image: 'busybox:1', command: 'true', restart: 'no'}}
  worker: {{image: 'busybox:1', {QUICK}, profiles: [jobs], volumes: ['./conf:/conf:ro']}}
"
        ),
    );
    git.write("prod.yaml", "services: {web: {environment: {MODE: live}}}");
    git.write(".gitignore", "*.env\n*.key");
    git.write(
        ".env",
        &format!(
            "COMPOSE_PROFILES=jobs\nTOKEN=MARKER\nMEDIA={}",
            host.path("media")
        ),
    );
    git.write("web.env", "PASSWORD=MARKER");
    for name in [
        "api.key",
        "pay.crypt",
        "site/tls.key",
        "site/index",
        "conf/jobs",
    ] {
        git.write(name, "MARKER\n");
    }
    git.shell(
        host,
        &format!("{ENCRYPT}; chmod 600 *.key; chmod 640 site/*; chown 33:33 site/index"),
    )
    .success("prepare");
    git.push("Start");
    git.shell(
        host,
        "shoal deploy --safe --no-check -f compose.yaml -f prod.yaml",
    )
    .success("deploy");
}

#[test]
fn a_home_project_needs_one_command_and_keeps_its_tasks_and_files() {
    let (host, git) = start();
    let ok = |script: &str| git.shell(&host, script).success(script);
    let tasks = || ok("shoal stack ps -q shop | sort");
    deploy_home(&host, &git);
    let before = (tasks(), ok(FILES));

    fails_with(
        &git.shell(&host, "COMPOSE_PROFILES= shoal deploy --safe"),
        &["--accept setting:prod.yaml", "--accept setting:jobs"],
    );

    let first = git.shell(&host, "shoal project follow --yes");
    git.authorize(&first.stdout);
    let second = git.shell(&host, "shoal project follow --yes");
    fails_with(
        &second,
        &[
            "PASSWORD, TOKEN",
            "api.key",
            "pay.crypt",
            "shoal.sock, anyone who can push gets root",
        ],
    );
    assert_eq!(ok("shoal project env ls -q"), "");

    contains_all(
        &ok(first.stderr.lines().last().unwrap()),
        &["No changes to shop"],
    );
    assert_eq!((tasks(), ok(FILES)), before);

    // A new release has the same files, and a commit reaches the path that was a bind mount.
    ok("sed -i 's/environment/labels: [new=1], &/' prod.yaml; echo 2 >conf/jobs");
    git.push("Change both services");
    ok("echo local >conf/jobs; shoal project sync; git checkout conf");
    assert_eq!(ok(FILES), before.1);
    assert_eq!(ok("shoal exec shop_worker cat /conf/jobs"), "2\n");

    git.write("pay.crypt", "rotated");
    git.push("Rotate the key");
    fails_with(&try_shoal(&host, SYNC), &["follow --store pay.crypt"]);
    ok("shoal project follow --store pay.crypt --yes");
    assert_eq!(ok("shoal exec shop_web cat /run/secrets/pay"), "rotated");

    git.write("site/tls.key", "renewed");
    ok("shoal deploy --safe -f compose.yaml -f prod.yaml");
    fails_with(
        &try_shoal(&host, &format!("{SYNC} --resume")),
        &["follow --store site/tls.key"],
    );
    ok("shoal project follow --store site/tls.key --yes");
    assert_eq!(ok("shoal exec shop_web cat /site/tls.key"), "renewed");

    let locked =
        "git show HEAD:pay.crypt >pay.crypt; shoal deploy --yes -f compose.yaml -f prod.yaml";
    fails_with(&git.shell(&host, locked), &["encrypted with git-crypt"]);
}

#[test]
fn a_difference_from_the_live_commit_needs_consent() {
    let (host, git) = start();
    let compose =
        |mode: &str| project(&format!("environment: {{MODE: {mode}, KEY: $KEY}}")) + "name: shop";
    git.write("shop/compose.yaml", &compose("committed"));
    git.push("Start");
    git.write("shop/compose.yaml", &compose("edited"));
    git.shell(&host, "cd shop; KEY=live shoal deploy --safe")
        .success("deploy");
    let tasks = host.task_pids("shop_web");

    let follow = |key: &str| {
        git.shell(
            &host,
            &format!("cd shop; KEY={key} shoal project follow --yes --allow image=busybox"),
        )
    };
    git.authorize(&follow("live").stdout);
    fails_with(
        &follow("MARKER"),
        &["variables differ from those that are live"],
    );
    let refusal = follow("live");
    fails_with(
        &refusal,
        &["uncommitted changes", "--accept setting:shop_web"],
    );
    contains_all(
        &shoal(&host, "project -p shop follow"),
        &["follows nothing"],
    );
    assert_eq!(host.task_pids("shop_web"), tasks);

    git.shell(
        &host,
        &format!("cd shop; {}", refusal.stderr.lines().last().unwrap()),
    )
    .success("follow");
    contains_all(
        &shoal(&host, "exec shop_web env"),
        &["MODE=committed", "KEY=live"],
    );
}

#[test]
fn release_tags_are_followed_and_their_data_directories_are_writable() {
    let (host, git) = start();
    git.write("uploads/.gitkeep", "");
    let release = |tag: &str| {
        git.write(
            "compose.yaml",
            &project(&format!(
                "user: '1000', volumes: ['./uploads:/uploads'], environment: {{TAG: {tag}}}"
            )),
        );
        git.push(tag);
        git.git(&["tag", "-am", tag, tag]);
        git.git(&["push", "origin", tag]);
    };

    release("v1.9.0");
    git.follow(&host, "shop", "#v*", &BUSYBOX).success("follow");
    shoal(&host, "exec shop_web touch /uploads/photo");

    ["v1.10.0", "v1.9.1", "v2.0.0-rc1"]
        .into_iter()
        .for_each(release);
    shoal(&host, SYNC);
    contains_all(&shoal(&host, "exec shop_web env"), &["TAG=v1.10.0"]);
}

#[test]
fn a_login_serves_only_its_project_and_its_renewal_pauses_nothing() {
    let (host, git) = start();
    let registry = Registry::start(&host, true);
    let ok = |script: &str| git.shell(&host, script).success(script);
    let release = |image: &str| {
        git.write("compose.yaml", &format!("services: {{web: {{image: '{REGISTRY}/{image}', {QUICK}}}, built: {{build: ., {QUICK}}}}}"));
        git.push(image)
    };
    registry.push("app", "1");
    registry.push("base", "1");
    git.write("Dockerfile", &format!("FROM {REGISTRY}/base:1"));
    release("app:1");

    let login = format!("login -u diver --password 'open sesame' {REGISTRY}");
    ok(&format!("shoal project -p shop {login}"));
    git.follow(&host, "shop", "", &[]).success("follow");
    fails_with(
        &git.follow(&host, "other", "", &[]),
        &["shoal project -p other login"],
    );

    ok(&format!(
        "shoal {login}; shoal deploy -p shop --safe --with-registry-auth"
    ));
    let commit = release("second:2");
    let status = || super::follow::status(&host);
    wait_for("the retry", status, |now| now["Phase"] == "retrying");
    registry.push("second", "2");
    wait_for("the image", status, |now| {
        now["Head"] == commit && now["Phase"] == "current"
    });
    contains_all(&shoal(&host, "exec shop_web env"), &["VERSION=2"]);

    shoal(&host, &format!("project -p shop logout {REGISTRY}"));
    fails_with(&try_shoal(&host, "project -p shop outdated"), &["web"]);
}

#[test]
fn a_newer_commit_ends_a_rehearsal_unless_it_changes_another_directory() {
    let (host, git) = start();
    let release = |migration: &str| {
        let keys =
            format!("volumes: ['data:/data'], pre_start: [{{command: [sh, -c, '{migration}']}}]");
        git.write(
            "shop/compose.yaml",
            &(project(&keys)
                + "volumes: {data: }\nx-rehearse: {monitor: 1s, environment: {COPY: 1}}"),
        );
        git.push(migration);
    };
    let migrating = || {
        let find = || {
            shoal(&host, "ps --format {{.Names}}")
                .lines()
                .find(|name| name.contains("TRY") && name.contains("pre-start"))
                .map(str::to_owned)
        };
        wait_for("the migration on the copy", find, Option::is_some).unwrap()
    };
    release("touch /data/rows");
    git.follow(&host, "shop", "#main:shop", &BUSYBOX)
        .success("follow");

    // With this interval, only the last check before the rollout notices a commit.
    shoal(&host, "project -p shop follow --interval 1h --yes");
    let wait = "while test $$COPY && ! test -e /go; do sleep 0.2; done; sleep 1";
    for (effect, is_reverted) in [("rm /data/rows", true), ("touch /data/new", false)] {
        release(&format!("{wait}; {effect}"));
        host.api(
            "POST",
            "/swarm/stacks/shop/sync",
            Some(&serde_json::json!({})),
        );
        let container = migrating();
        if is_reverted {
            release("touch /data/rows");
            shoal(&host, "exec shop_web cp /bin/sh /data/rows");
        } else {
            git.write("README", "Another directory");
            git.push("Explain");
        }
        shoal(&host, &format!("exec {container} touch /go"));
        shoal(&host, SYNC);
    }
    shoal(&host, "exec shop_web test -s /data/rows -a -e /data/new");
}

#[test]
fn misspelled_keys_and_the_options_of_updates_are_understood() {
    let (host, git) = start();
    let registry = Registry::start(&host, false);
    let deploy = |zone: &str| {
        git.write("compose.yaml", &format!("x-rehearsal: true
x-updates: {{schedule: '0 4 * * *', timezone: {zone}, min-age: 1h}}
services:
  web: {{image: '{REGISTRY}/app:1', {QUICK}, labels: [shoal.update=false]}}
  db: {{image: '{REGISTRY}/app:1', {QUICK}, labels: [com.centurylinklabs.watchtower.enable=false]}}"));
        git.shell(&host, "shoal deploy -p shop --safe")
    };
    registry.push("app", "1");

    fails_with(&deploy("Tokyo"), &["x-updates.timezone"]);
    contains_all(
        &deploy("UTC").stderr,
        &["did you mean x-rehearse?", "did you mean shoal.updates?"],
    );

    registry.push("app", "2");
    registry.put_manifest("app", "1");
    deploy("Asia/Tokyo").success("deploy");
    let waiting = || super::follow::status(&host)["WaitingImages"].to_string();
    let waiting = wait_for("the new image", waiting, |all| all.contains("19:00 UTC"));
    assert!(!waiting.contains("shop_db"), "{waiting}");
}

#[test]
fn a_build_keeps_its_ignored_files_and_modes_although_the_branch_is_ahead() {
    let (host, git) = start();
    let ok = |script: &str| git.shell(&host, script).success(script);
    let files = || {
        ok("shoal exec shop_web sh -c 'cd /app; stat -c %a cache logs id.key; cat id.key a.crypt'")
    };
    git.write(
        "compose.yaml",
        &format!("name: shop\nservices: {{web: {{build: ., {QUICK}}}}}"),
    );
    git.write("Dockerfile", "FROM busybox:1\nCOPY . /app");
    git.write(".gitignore", "*.key");
    for name in ["id.key", "a.crypt", "cache/.gitkeep"] {
        git.write(name, "live");
    }
    ok(&format!(
        "{ENCRYPT}; mkdir logs; chmod 777 cache; chmod 600 id.key"
    ));
    git.push("Start");
    ok("shoal deploy --safe");
    let before = files();

    git.write("README", "Newer than the live commit");
    git.push("Explain");
    let follow = || git.shell(&host, "shoal project follow --yes --allow image=busybox");
    git.authorize(&follow().stdout);
    git.write("id.key", "MARKER");
    fails_with(&follow(), &["--accept setting:shop_web"]);
    git.write("id.key", "live");
    follow().success("follow");
    ok("shoal exec shop_web ls /app/README");
    assert_eq!(files(), before);

    git.write("b.crypt", "MARKER");
    git.push("Add an encrypted file");
    fails_with(&try_shoal(&host, SYNC), &["--accept secret:b.crypt"]);
}

#[test]
fn a_migration_that_ends_during_an_interruption_does_not_run_again() {
    let (mut host, git) = start();
    let release = |command: &str| {
        let web = project(
            "volumes: ['data:/data'], depends_on: {migrate: {condition: service_completed_successfully}}",
        );
        git.write("compose.yaml", &format!("{web}  migrate: {{image: 'busybox:1', restart: 'no', volumes: ['data:/data'], command: [sh, -c, '{command}']}}\nvolumes: {{data: }}"));
        git.push(command);
    };
    let runs = |host: &Host| try_shoal(host, "exec shop_web cat /data/runs").stdout;
    release("true");
    git.follow(&host, "shop", "", &BUSYBOX).success("follow");

    for (code, phase, expected) in [(0, "current", "0\n"), (3, "failed", "0\n3\n")] {
        release(&format!(
            "echo {code} >>/data/runs; until test -e /data/go{code}; do sleep 0.2; done; exit {code}"
        ));
        wait_for("the migration", || runs(&host), |all| all == expected);
        host.kill_daemon();
        host.start();

        let finish = || try_shoal(&host, &format!("exec shop_web touch /data/go{code}"));
        wait_for("the task", finish, |output| output.status.success());
        wait_for(
            "the result",
            || super::follow::status(&host),
            |now| now["Phase"] == phase,
        );
        assert_eq!(runs(&host), expected);
    }
}
