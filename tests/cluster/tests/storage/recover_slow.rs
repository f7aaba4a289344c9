//! Drills, earlier times, missing data and refusals of `shoal recover`. `node1` is production.

use std::fs;

use cluster_tests::{
    Pebble, S3, Servers, Webhook, busybox_tar,
    line::{contains_all, refused},
    wait_for,
};

pub(super) const PROJECT: &str = r#"
name: app
services:
  web:
    image: busybox:musl
    init: true
    command: httpd -f -p 80 -h /data
    ports: ["8080:80"]
    volumes: ["data:/data", "fast:/fast", "./site:/site:ro"]
    secrets: [key]
    deploy: {update_config: {monitor: 100ms}}
    depends_on: {seed: {condition: service_completed_successfully}}
  seed:
    image: busybox:musl
    command: sh -c 'echo seed >>/data/log; echo image >/fast/log'
    volumes: ["data:/data", "fast:/fast"]
volumes:
  data:
  fast: {x-protect: true}
secrets:
  key: {file: key}
"#;

pub(super) struct Site {
    s3: S3,
    pub(super) servers: Servers,
}

impl Site {
    fn new() -> Self {
        let site = Self::deploy(2, "root@node1", PROJECT);
        site.back_up();
        site
    }

    /// Starts `count` servers, and deploys the project to those in `production`.
    pub(super) fn deploy(count: usize, production: &str, project: &str) -> Self {
        let servers = Servers::new(count);
        let s3 = S3::start(servers.laptop(), Servers::laptop_address());
        let site = Self { s3, servers };

        let busybox = busybox_tar(site.servers.home()).unwrap();
        site.sh("mkdir -p app/site; echo page >app/site/page; echo hunter2-hunter2 >app/key");
        fs::write(site.servers.home().join("app/compose.yaml"), project).unwrap();
        site.sh(&format!("shoal node add --no-check {production}"));
        site.sh(&format!(
            "shoal import {} busybox:musl; cd app; shoal deploy --yes",
            busybox.display()
        ));
        site
    }

    pub(super) fn back_up(&self) {
        let credentials = S3::CREDENTIALS
            .map(|(key, value)| format!("{key}={value}"))
            .join(" ");
        self.sh(&format!(
            "{credentials} shoal backup init {} --recovery-file rec; shoal backup run",
            self.s3.target()
        ));
    }

    #[track_caller]
    pub(super) fn sh(&self, script: &str) -> String {
        self.servers.try_sh(script).success(script)
    }

    /// Lists the bucket with its times, so that a temporary lock file also changes the result.
    fn bucket(&self) -> String {
        self.sh(&format!(
            "find {} -printf '%p %T@\\n' | sort",
            self.s3.bucket().display()
        ))
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn rehearsing_a_cluster_recovery_does_not_change_the_backups() {
    let site = Site::new();
    refused(
        &site
            .servers
            .try_sh("shoal recover --drill -y rec root@node1 root@node2"),
        "in use",
    );
    let connect = format!(
        "shoal exec app_web nc -w 3 {} 9000 -e true",
        Servers::laptop_address()
    );
    site.sh(&connect);
    site.servers.server(0).wipe();
    let before = site.bucket();

    site.sh(&format!(
        "sed -E 's/[0-9a-f]{{64}}/{}/' rec >wrong",
        "0".repeat(64)
    ));
    refused(
        &site
            .servers
            .try_sh("shoal recover --drill -y wrong root@node2"),
        "key",
    );
    refused(
        &site.servers.try_sh("shoal recover --drill rec root@node2"),
        "no confirmation",
    );
    contains_all(
        &site.sh("shoal recover --drill -y rec root@node2"),
        &["The drill succeeded"],
    );
    assert_eq!(site.sh("shoal context show").trim(), "node1");

    site.sh("shoal context use node2");
    let url = format!("http://{}:8080/log", site.servers.server(1).address());
    assert_eq!(site.servers.laptop().get(&url).unwrap().trim(), "seed");
    let files = site.sh("shoal exec app_web cat /fast/log /site/page /run/secrets/key");
    assert_eq!(files, "image\npage\nhunter2-hunter2\n");
    refused(&site.servers.try_sh(&connect), "refused");
    refused(&site.servers.try_sh("shoal backup run"), "drill");
    refused(
        &site.servers.try_sh("shoal recover -y rec root@node2"),
        "run a drill",
    );
    assert_eq!(site.bucket(), before);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_recovery_of_a_locked_cluster_is_incomplete_until_it_is_locked_again() {
    let site = Site::new();
    site.sh("shoal swarm update --autolock; shoal backup run");
    site.servers.server(0).wipe();

    let recover = "shoal recover -y rec root@node2";
    refused(&site.servers.try_sh(recover), "is not locked");
    site.sh("shoal swarm update --autolock");
    site.sh(recover);
    assert_eq!(site.sh("shoal exec app_web cat /data/log"), "seed\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_restored_cluster_can_be_backed_up_again() {
    let site = Site::new();
    let append = |text: &str| {
        site.sh(&format!(
            "shoal exec app_web sh -c 'echo {text} >>/data/log'"
        ))
    };
    let log = || site.sh("shoal exec app_web cat /data/log");
    let at = site.sh("sleep 1; date -u +%FT%TZ; sleep 1");
    append("mistake");
    site.sh("shoal backup run");
    site.servers.server(0).wipe();

    refused(
        &site
            .servers
            .try_sh("shoal recover -y --at 2020-01-01 rec root@node2"),
        "newer than",
    );
    let recover = format!("shoal recover -y --at {} rec root@node2", at.trim());
    site.sh(&recover);
    append("after");
    site.sh(&recover);
    assert_eq!(log(), "seed\nafter\n");

    site.sh("shoal backup run");
    site.servers.server(1).wipe();
    site.sh("shoal recover -y rec root@node1");
    assert_eq!(log(), "seed\nafter\n");
    site.sh("cd app; shoal deploy --yes; shoal status");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_recover_command_reports_volumes_whose_backups_are_missing_or_damaged() {
    let mut site = Site::new();
    site.servers.server(0).wipe();
    let volumes = site.s3.bucket().join("volumes");
    let (packs, aside) = (volumes.join("app_data/data"), volumes.join("aside"));
    fs::remove_dir_all(volumes.join("app_fast")).unwrap();
    fs::rename(&packs, &aside).unwrap();
    site.s3.restart();

    let failed = site
        .servers
        .try_sh("shoal recover -y --timeout 0 rec root@node2");
    refused(&failed, "volume app_fast is missing: it has no backup");
    refused(&failed, "volume app_data is missing");
    refused(&failed, "service app_web runs 0 of 1 tasks");

    fs::rename(&aside, &packs).unwrap();
    site.s3.restart();
    site.sh("shoal volume release app_fast; shoal recover -y rec root@node2");
    let read = || {
        site.servers
            .try_sh("shoal exec app_web sh -c 'cat /data/log; ls /fast'")
            .stdout
    };
    wait_for("the restored data", read, |text| text == "seed\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_cluster_backup_can_be_extracted_with_plain_restic_and_tar() {
    let site = Site::new();
    let key = site.sh("grep -oE '[0-9a-f]{64}' rec");
    let mut restic = site.s3.restic("cluster", key.trim());
    let archive = restic
        .args(["dump", "latest", "/cluster.tar"])
        .output()
        .unwrap()
        .stdout;
    fs::write(site.servers.home().join("cluster.tar"), archive).unwrap();

    let text = site.sh("mkdir out; cd out; tar -xf ../cluster.tar; cat secrets/* backup.json services/* index.json");
    contains_all(
        &text,
        &[
            "hunter2-hunter2",
            "app_data",
            "httpd",
            "application/vnd.oci",
        ],
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn recovery_includes_stored_variables_and_newer_volumes() {
    let site = Site::new();
    site.sh("shoal project -p app env set --service web APPLIED=one
        shoal project -p app env set --service web --stage STAGED=two");
    site.sh("shoal service create -d --name late --replicas 0 --mount src=late,dst=/v busybox:musl sleep 1d
        shoal backup run _cluster
        shoal service scale late=1
        shoal exec late touch /v/row
        shoal backup run late");
    site.servers.server(0).wipe();

    site.sh("shoal recover -y rec root@node2; shoal service scale late=1");
    assert_eq!(site.sh("shoal exec late ls /v"), "row\n");

    let values = "shoal project -p app exec web sh -c 'echo $APPLIED $STAGED'";
    assert_eq!(site.sh(values), "one\n");
    site.sh("cd app; shoal deploy --yes");
    assert_eq!(site.sh(values), "one two\n");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_recovery_drill_has_no_external_side_effects() {
    let project = "{name: app, services: {web: {image: shoal/hello, deploy: {update_config: {monitor: 100ms}}}}}";
    let site = Site::deploy(2, "root@node1", project);
    let (laptop, address) = (site.servers.laptop(), Servers::laptop_address());
    let (pebble, webhook) = (
        Pebble::start(laptop, address),
        Webhook::start(laptop).unwrap(),
    );
    let (flags, port) = (pebble.flags().join(" "), webhook.port());
    site.sh(&format!(
        "shoal router update {flags}
        shoal alert add pulse --heartbeat --interval 1s http://{address}:{port}/pulse
        shoal service create -d --name site --route new.example.com:80 shoal/hello
        shoal service create -d --name tick --mode replicated-job --schedule '@every 2s' busybox:musl sleep 1
        shoal service create -d --name agent --mode global --constraint node.hostname==node1 shoal/hello
        shoal service create -d --name unused --mode global --constraint node.labels.gpu==yes shoal/hello"
    ));
    site.back_up();
    site.servers.server(0).wipe();

    // The name resolves only now, so the backup has no certificate.
    pebble.point("new.example.com", &[site.servers.server(1).address()]);
    let effects = || {
        (
            webhook.requests("/pulse").len(),
            pebble.orders_and_certificates(),
        )
    };
    let before = effects();
    let drill = site
        .servers
        .try_sh("shoal recover --drill -y --timeout 10 rec root@node2");
    refused(&drill, "a drill orders none");
    site.sh("shoal --context node2 service ps agent | grep Running");
    assert_eq!(effects(), before);
    assert_eq!(site.sh("shoal --context node2 service ps -q tick"), "");
    site.servers.server(1).wipe();

    pebble.point("new.example.com", &[site.servers.server(0).address()]);
    contains_all(
        &site.sh("shoal recover -y --timeout 60 rec root@node1"),
        &["certificate valid"],
    );
    wait_for("a heartbeat", effects, |now| now.0 > before.0);
    wait_for(
        "a run",
        || site.sh("shoal service ps -q tick"),
        |ids| !ids.is_empty(),
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_volume_remembers_its_writer_after_a_recovery() {
    let site = Site::deploy(2, "root@node1", PROJECT);
    // Otherwise the recovered cluster would observe the service again.
    site.sh("shoal project -p app stop");
    site.back_up();
    site.servers.server(0).wipe();

    site.sh("shoal recover -y rec root@node2; shoal project -p app rm --yes");
    let edited = "cd app; sed -i 's,-h /data,-h /site,' compose.yaml; shoal deploy --safe";
    refused(
        &site.servers.try_sh(edited),
        "no longer opens its data at /data",
    );
}
