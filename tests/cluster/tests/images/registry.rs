//! Images that come from a registry: Debian's `docker-registry`, on the loopback of the host under test.

use std::fs;

use cluster_tests::{Cluster, GuardedRegistry, Host, REGISTRY as ADDRESS, Registry, wait_for};
use serde_json::json;

/// `diver:open sesame`.
const ENCODED: &str = "ZGl2ZXI6b3BlbiBzZXNhbWU=";

const SCRIPT: &str = "echo version $VERSION; while :; do sleep 0.1; done";

/// The image that a service's spec names.
fn spec_image(host: &Host, service: &str) -> String {
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    host.docker(&["service", "inspect", service, "--format", format])
        .trim()
        .to_owned()
}

#[test]
fn images_are_pulled_by_tag_and_by_digest() {
    let host = Host::local();
    let registry = Registry::start(&host, false);
    let one = registry.push("team/app", "1");
    let two = registry.push("team/app", "2");
    assert_ne!(one, two);
    let app = format!("{ADDRESS}/team/app");

    let pulled = host.docker(&["pull", &format!("{app}:1")]);
    for part in [
        "1: Pulling from team/app\n".to_owned(),
        format!("Digest: {one}\n"),
        format!("Status: Downloaded newer image for {app}:1\n{app}:1\n"),
    ] {
        assert!(pulled.contains(&part), "{part:?} is not in:\n{pulled}");
    }
    let again = host.docker(&["pull", &format!("{app}:1")]);
    assert!(
        again.contains(&format!("Status: Image is up to date for {app}:1\n")),
        "{again}"
    );
    let format = "{{json .RepoDigests}} {{json .Config.Env}}";
    assert_eq!(
        host.docker(&["image", "inspect", &format!("{app}:1"), "--format", format]),
        format!("[\"{app}@{one}\"] [\"PATH=/bin\",\"VERSION=1\"]\n")
    );

    host.docker(&["pull", "--quiet", &format!("{app}@{two}")]);
    let images = host.docker(&[
        "images",
        "--digests",
        "--format",
        "{{.Tag}} {{.Digest}}",
        &app,
    ]);
    assert!(images.contains(&format!("1 {one}\n")), "{images}");
    assert!(
        images.contains(&format!("<none> {two}\n")),
        "a pull by digest must add no tag: {images}"
    );
    assert_eq!(
        host.shoal(&["images", "--digests"]),
        host.docker(&["images", "--digests"])
    );

    let missing = host.try_docker(&["pull", &format!("{app}:3")]);
    assert_eq!(missing.status.code(), Some(1));
    assert_eq!(
        missing.stderr.trim(),
        format!(
            "Error response from daemon: manifest for {app}:3 not found: manifest unknown: \
             manifest unknown"
        )
    );
}

#[test]
fn a_service_pulls_its_image_by_pinned_digest() {
    let host = Host::local();
    let registry = Registry::start(&host, false);
    let one = registry.push("app", "latest");
    let app = format!("{ADDRESS}/app");
    let create = |name: &str, image: &str| {
        host.try_docker(&[
            "service",
            "create",
            "--detach",
            "--name",
            name,
            "--stop-grace-period",
            "1s",
            "--restart-condition",
            "none",
            image,
            "sh",
            "-c",
            SCRIPT,
        ])
    };
    let created = create("pinned", &app);
    assert!(
        created.status.success() && created.stderr.is_empty(),
        "{created:?}"
    );
    assert_eq!(spec_image(&host, "pinned"), format!("{app}:latest@{one}"));
    host.wait_running("pinned", 1);
    assert_eq!(
        host.docker(&["service", "ps", "--format", "{{.Image}}", "pinned"]),
        format!("{app}:latest\n")
    );

    let first_log = || host.docker(&["service", "logs", "--raw", "pinned"]);
    wait_for("the first task to write", first_log, |log| !log.is_empty());

    // The tag moves, but the service keeps its digest until the image is resolved again.
    registry.push("app", "moved");
    registry.put_manifest("app", "latest");
    host.docker(&["service", "update", "--detach", "--force", "pinned"]);
    let logs = wait_for(
        "the second task to write",
        || host.docker(&["service", "logs", "--raw", "pinned"]),
        |log| log.lines().count() == 2,
    );
    assert_eq!(logs, "version latest\nversion latest\n");
    host.docker(&["service", "update", "--detach", "--image", &app, "pinned"]);
    assert_ne!(spec_image(&host, "pinned"), format!("{app}:latest@{one}"));
    wait_for(
        "the new image to run",
        || host.docker(&["service", "logs", "--raw", "pinned"]),
        |log| log.contains("version moved\n"),
    );

    let missing = create("missing", &format!("{app}:none"));
    assert!(missing.status.success(), "{missing:?}");
    assert!(
        missing.stderr.contains(&format!(
            "image {app}:none could not be accessed on a registry"
        )),
        "{missing:?}"
    );
    let reason = wait_for(
        "the task to be rejected",
        || {
            let format = "{{.CurrentState}}: {{.Error}}";
            host.docker(&["service", "ps", "--no-trunc", "--format", format, "missing"])
        },
        |text| text.starts_with("Rejected"),
    );
    assert!(
        reason.contains(&format!("No such image: {app}:none")),
        "{reason}"
    );
}

#[test]
fn a_service_pulls_with_the_credentials_of_its_creator() {
    let host = Host::local();
    let registry = Registry::start(&host, true);
    let digest = registry.push("secret/app", "1");
    let app = format!("{ADDRESS}/secret/app:1");
    let refused = host.try_docker(&["pull", &app]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(
        refused.stderr.contains("authentication required"),
        "{}",
        refused.stderr
    );

    fs::create_dir_all(host.path("docker-config")).unwrap();
    let config = json!({ "auths": { ADDRESS: { "auth": ENCODED } } });
    fs::write(host.path("docker-config/config.json"), config.to_string()).unwrap();
    let create = |name: &str, options: &[&str]| {
        let mut words = vec!["service", "create", "--detach", "--name", name];
        words.extend(["--restart-condition", "none", "--stop-grace-period", "1s"]);
        words.extend(options);
        words.extend([app.as_str(), "sh", "-c", SCRIPT]);
        host.docker(&words);
    };
    // Without credentials, both the digest lookup and the pull fail.
    create("without", &[]);
    assert_eq!(spec_image(&host, "without"), app);
    wait_for(
        "the task to be rejected",
        || {
            host.docker(&[
                "service",
                "ps",
                "--no-trunc",
                "--format",
                "{{.Error}}",
                "without",
            ])
        },
        |text| text.contains("No such image") && text.contains("authentication required"),
    );
    create("with", &["--with-registry-auth"]);
    assert_eq!(spec_image(&host, "with"), format!("{app}@{digest}"));
    host.wait_running("with", 1);
    wait_for(
        "its output",
        || host.docker(&["service", "logs", "--raw", "with"]),
        |log| log == "version 1\n",
    );
    let shown = host.docker(&["service", "inspect", "with"]);
    assert!(
        !shown.contains(ENCODED) && !shown.contains("sesame"),
        "the password is exposed"
    );
}

#[test]
fn the_cli_can_pull_all_tags_of_a_repository() {
    let host = Host::local();
    let registry = Registry::start(&host, true);
    registry.push("app", "1");
    registry.push("app", "2");
    let app = format!("{ADDRESS}/app");
    fs::create_dir_all(host.path("docker-config")).unwrap();
    let config = json!({ "auths": { ADDRESS: { "auth": ENCODED } } });
    fs::write(host.path("docker-config/config.json"), config.to_string()).unwrap();
    let names =
        |tags: &[&str]| -> Vec<String> { tags.iter().map(|tag| format!("{app}:{tag}")).collect() };
    let listed = || {
        let format = "{{.Repository}}:{{.Tag}}";
        let list = host.docker(&["images", "--format", format, &app]);
        let mut list: Vec<String> = list.lines().map(str::to_owned).collect();
        list.sort();
        list
    };
    host.docker(&["pull", "--all-tags", &app]);
    assert_eq!(listed(), names(&["1", "2"]));
    registry.push("app", "3");
    let config = host.path("docker-config");
    host.shoal(&["--config", &config, "pull", "--all-tags", &app]);
    assert_eq!(listed(), names(&["1", "2", "3"]));
    registry.push_zstd("packed", "1");
    host.docker(&["pull", "--quiet", &format!("{ADDRESS}/packed:1")]);
    let digest = registry.push("app", "loaded");
    let archive = registry.oci_archive(&digest, "mine.test/app:loaded");
    let loaded = host.docker(&["load", "--input", &archive]);
    assert_eq!(loaded, "Loaded image: mine.test/app:loaded\n");
    for (name, image) in [
        ("packed", format!("{ADDRESS}/packed:1")),
        ("loaded", "mine.test/app:loaded".to_owned()),
    ] {
        let head = ["service", "create", "--detach", "--name", name];
        let tail = ["--stop-grace-period", "1s", &image, "sh", "-c", SCRIPT];
        host.docker(&[&head[..], &tail].concat());
        host.wait_running(name, 1);
    }
    let missing = host.try_docker(&["pull", "--all-tags", &format!("{ADDRESS}/none")]);
    assert!(
        !missing.status.success() && missing.stderr.contains("repository"),
        "{missing:?}"
    );
}

#[test]
fn pulled_images_work_offline_after_a_daemon_restart() {
    let mut host = Host::local();
    let app = format!("{ADDRESS}/app:1");
    let digest = {
        let registry = Registry::start(&host, false);
        let digest = registry.push("app", "1");
        host.docker(&["pull", "--quiet", &app]);
        digest
    };
    host.docker(&["tag", &app, "mine:2"]);
    let format = "{{.Repository}} {{.Tag}} {{.Digest}} {{.ID}}";
    let list = ["images", "--digests", "--no-trunc", "--format", format];
    // Images of the same age come in any order.
    let sorted = |listed: String| {
        let mut lines: Vec<String> = listed.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let before = sorted(host.docker(&list));
    host.kill_daemon();
    host.start();
    assert_eq!(sorted(host.docker(&list)), before);
    let pinned = format!("{ADDRESS}/app@{digest}");
    for (name, image) in [
        ("tag", app.as_str()),
        ("own", "mine:2"),
        ("digest", &pinned),
    ] {
        let head = [
            "service",
            "create",
            "--detach",
            "--name",
            name,
            "--stop-grace-period",
            "1s",
        ];
        host.docker(&[&head[..], &[image, "sh", "-c", SCRIPT]].concat());
        host.wait_running(name, 1);
    }
    // The last tag of an image cannot be removed while a container uses it.
    let used = host.try_docker(&["rmi", "mine:2", &app]);
    assert!(
        !used.status.success() && used.stderr.contains("is using its referenced image"),
        "{used:?}"
    );
    assert_eq!(host.wait_running("own", 1).len(), 1);
}

/// `docker login` has the daemon check the credentials with the registry.
#[test]
fn login_verifies_credentials_before_storing_them() {
    let mut host = Host::new().unwrap();
    host.start();
    let _registry = Registry::start(&host, true);
    let login = |password: &str, server: &str| {
        host.try_docker(&["login", "-u", "diver", "-p", password, server])
    };
    let wrong = login("open, please", ADDRESS);
    assert_eq!(wrong.status.code(), Some(1), "{wrong:?}");
    assert!(wrong.stderr.contains("unauthorized: "), "{wrong:?}");
    let nowhere = login("open sesame", "127.0.0.1:1");
    assert!(nowhere.stderr.contains("refused"), "{nowhere:?}");
    let nameless = login("open sesame", "nowhere");
    assert!(
        nameless
            .stderr
            .contains("expected a host name with a dot or a port"),
        "{nameless:?}"
    );
    let right = login("open sesame", ADDRESS);
    assert_eq!(right.status.code(), Some(0), "{right:?}");
    assert!(right.stdout.contains("Login Succeeded"), "{right:?}");
}

/// One pull covers a private CA, token authentication, forwarded credentials and a dropped
/// connection.
#[test]
fn a_worker_resumes_an_interrupted_pull_from_a_private_registry() {
    let cluster = Cluster::with_hosts(2, |i, host| {
        let insecure = ["--insecure-registry", "0.0.0.0/0"];
        Ok(if i == 0 {
            host.with_args(&insecure)
        } else {
            host
        })
    });
    cluster.form(1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    let digest = Registry::start(manager, false).push("team/app", "1");
    let layer = fs::metadata(manager.path("save/layer.tar")).unwrap().len();
    let registry = GuardedRegistry::start(manager, cluster.addr(0));
    let app = format!("{}/team/app", registry.name);
    let tagged = format!("{app}:1");

    let unknown = worker.try_docker(&["pull", &tagged]);
    assert!(
        !unknown.status.success() && unknown.stderr.contains("certificate"),
        "{unknown:?}"
    );
    registry.trust();
    let refused = worker.try_docker(&["pull", &tagged]);
    assert!(
        !refused.status.success() && refused.stderr.contains("unauthorized"),
        "{refused:?}"
    );

    // The manager is configured not to verify the certificate.
    let login = ["login", "-u", "diver", "-p", "open sesame", &registry.name];
    assert!(manager.docker(&login).contains("Login Succeeded"));
    let (_, before) = registry.passed();
    let mut create = vec!["service", "create", "--detach", "--name", "app"];
    create.extend(["--with-registry-auth", "--constraint", "node.role==worker"]);
    create.extend(["--replicas", "2", "--stop-grace-period", "1s", &tagged]);
    create.extend(["sh", "-c", SCRIPT]);
    manager.docker(&create);
    cluster.wait_running(0, "app", 2);
    assert_eq!(spec_image(manager, "app"), format!("{tagged}@{digest}"));
    let (breaks, after) = registry.passed();
    assert_eq!(breaks, 1);
    // The 512 KiB margin covers certificates, manifests and tokens, but not a repeated download of
    // the first part.
    let passed = after - before;
    assert!(
        passed < layer + (1 << 19),
        "the pull was not resumed: {passed} bytes for a layer of {layer}"
    );
    let pulls = ["events", "--since", "10m", "--until", "0s", "--filter"];
    let pulls = [&pulls[..], &["event=pull", "--format", "{{.Actor.ID}}"]].concat();
    let told = wait_for(
        "the event of the pull",
        || worker.docker(&pulls),
        |told| !told.is_empty(),
    );
    assert_eq!(
        told,
        format!("{tagged}@{digest}\n"),
        "expected one pull for both tasks"
    );

    // Repeat with `shoal`, which stores the credentials in its own file.
    let (config, pinned) = (manager.path("shoal-config"), format!("{app}@{digest}"));
    let login = [&["--config", &config], &login[..]].concat();
    assert_eq!(manager.shoal(&login), "Login Succeeded\n");
    let pulled = manager.shoal(&["--config", &config, "pull", &pinned]);
    assert!(pulled.contains(&digest), "{pulled}");
}
