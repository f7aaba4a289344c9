//! Build secrets, SSH agents, named contexts and `--output`.

use std::{fs, process::Command};

use cluster_tests::{
    Host, REGISTRY, Registry,
    line::{contains_all, docker, docker_json, refused, try_shoal},
};

use crate::build::{Child, build, compose, directory, host, run};

/// Starts an SSH agent with one key. Returns the process, its socket, and the output of
/// `ssh-add -l`.
pub(crate) fn agent(host: &Host) -> (Child, String, String) {
    let (socket, key) = (host.path("agent"), host.path("key"));
    let serving = Command::new("ssh-agent")
        .args(["-D", "-a", &socket])
        .spawn();
    let serving = Child(serving.unwrap());
    let made = ["-q", "-t", "ed25519", "-N", "", "-C", "diver", "-f", &key];
    run(Command::new("ssh-keygen").args(made)).success("ssh-keygen");
    let asked = |words: &[&str]| {
        let mut command = Command::new("ssh-add");
        run(command.args(words).env("SSH_AUTH_SOCK", &socket))
    };
    cluster_tests::wait_for(
        "the agent",
        || asked(&["-q", &key]),
        |added| added.status.success(),
    );
    let shown = asked(&["-l"]).success("ssh-add -l");
    (serving, socket, shown)
}

/// A directory with `ssh-add` and the libraries that it needs.
fn with_ssh_add(host: &Host) -> String {
    let root = host.dir().join("tools");
    let listed = run(Command::new("ldd").arg("/usr/bin/ssh-add")).success("ldd");
    let libraries = listed
        .split_whitespace()
        .filter(|word| word.starts_with('/'));
    for path in libraries.chain(["/usr/bin/ssh-add"]) {
        let place = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(place.parent().unwrap()).unwrap();
        fs::copy(path, place).unwrap();
    }
    root.to_str().unwrap().to_owned()
}

const KEYS: &str = "FROM busybox:1 AS keys
COPY --from=tools / /
RUN mkdir -m 777 /out
USER www
RUN --mount=type=ssh,uid=33,mode=0700 stat -c %a:%u $SSH_AUTH_SOCK && /usr/bin/ssh-add -l > /out/keys && ! /usr/bin/ssh-add -q -D
RUN --mount=type=ssh,id=other test -z \"$SSH_AUTH_SOCK\"
RUN test -z \"$SSH_AUTH_SOCK\" && test ! -e /run/buildkit
";

#[test]
fn build_steps_can_use_the_ssh_agent_of_the_client() {
    let host = host();
    let (_agent, socket, key) = agent(&host);
    let tools = with_ssh_add(&host);
    let path = directory(&host, "keys", &[("Dockerfile", KEYS)]);
    let lent = format!("default={socket}");
    let built = host.try_shoal(&[
        "build",
        "--ssh",
        &lent,
        "--build-context",
        &format!("tools={tools}"),
        "--tag",
        "keys",
        &path,
    ]);
    contains_all(
        &built.stderr,
        &["700:33\n", "naming to docker.io/library/keys"],
    );
    assert_eq!(docker(&host, "run --rm keys cat /out/keys"), key);

    let file = format!(
        "services: {{keys: {{image: composed, build: {{context: ., no_cache: true, ssh: [\"{lent}\"], additional_contexts: {{tools: {tools}}}}}}}}}"
    );
    fs::write(host.dir().join("keys/compose.yaml"), file).unwrap();
    let said = compose(&host, &path, "build");
    contains_all(&said, &["700:33", " keys  Built\n"]);
    assert_eq!(docker(&host, "run --rm composed cat /out/keys"), key);

    let needed = "FROM busybox:1\nRUN --mount=type=ssh,required true\n";
    let path = directory(&host, "needed", &[("Dockerfile", needed)]);
    let text = "no SSH key \"default\" forwarded from the client: build with --ssh default";
    refused(&try_shoal(&host, &format!("build {path}")), text);
}

const CONTEXTS: &str = "FROM tools AS first
FROM base
COPY --from=tools /a /a
COPY --from=first /sub /sub
COPY --from=gone:latest /etc/passwd /passwd
RUN --mount=from=tools,target=/mnt cat /mnt/a /passwd > /both
";

#[test]
fn a_named_context_can_be_a_directory_image_or_service() {
    let host = host();
    let files = [
        ("app/Dockerfile", CONTEXTS),
        ("tools/a", "tool\n"),
        ("tools/sub/b", "b"),
        ("tools/left/out", "x"),
        ("tools/.dockerignore", "left\n"),
        (
            "lib/Dockerfile",
            "FROM busybox:1\nENV FROM=lib\nRUN echo lib > /lib.txt\n",
        ),
        (
            "compose.yaml",
            "services:
  lib: { build: lib }
  app:
    image: linked
    build:
      context: app
      additional_contexts:
        base: service:lib
        tools: ./tools
        gone: docker-image://busybox:1
",
        ),
    ];
    let path = directory(&host, "named", &files);
    host.shoal(&[
        "build",
        "--build-context",
        &format!("tools={path}/tools"),
        "--build-context",
        "base=docker-image://busybox:1",
        "--build-context",
        "gone=docker-image://busybox:1",
        "--tag",
        "named",
        &format!("{path}/app"),
    ]);
    let both = docker(&host, "run --rm named cat /both");
    assert!(both.starts_with("tool\n") && both.contains("www"), "{both}");
    assert_eq!(docker(&host, "run --rm named ls /sub"), "b\n");

    let said = compose(&host, &path, "build app");
    assert!(said.contains(" app  Built\n"), "{said}");
    let shown = docker(&host, "run --rm linked cat /lib.txt /sub/b");
    assert_eq!(shown, "lib\nb");
}

const FILES: &str = "FROM busybox:1 AS made
RUN mkdir -p /out/closed && echo made > /out/closed/file && ln /out/closed/file /out/same && ln -s same /out/link && chmod 555 /out/closed
FROM scratch
COPY --from=made /out /
ENV A=b
";

#[test]
fn a_build_can_export_files_to_the_client() {
    let host = host();
    let images = docker(&host, "images --all --quiet");
    let path = directory(&host, "files", &[("Dockerfile", FILES)]);
    let out = host.path("out");
    let to = |output: &str| host.shoal(&["build", "--output", output, "--tag", "gone:1", &path]);
    to(&out);
    let shown = run(Command::new("sh")
        .args(["-c", "cat closed/file link && stat -c %a closed"])
        .current_dir(&out));
    assert_eq!(shown.success("cat"), "made\nmade\n555\n");
    let archive = host.path("files.tar");
    to(&format!("type=tar,dest={archive}"));
    let listed = run(Command::new("tar").args(["-tf", &archive])).success("tar");
    assert_eq!(listed, "closed/\nclosed/file\nlink\nsame\n");
    let image = host.path("image.tar");
    to(&format!("type=docker,dest={image}"));
    assert_eq!(
        docker(&host, "images --all --quiet"),
        images,
        "the build left an image"
    );
    docker(&host, &format!("load --input {image}"));
    let config = &docker_json(&host, "image inspect gone:1")[0]["Config"];
    assert!(
        config["Env"].as_array().unwrap().contains(&"A=b".into()),
        "{config}"
    );

    let piped = run(host.in_network(cluster_tests::binary()).args([
        "--host",
        &host.socket(),
        "build",
        "--output",
        "-",
        &path,
    ]));
    assert!(piped.stdout.contains("closed/file"), "{piped:?}");
    assert!(piped.stderr.contains("[made 2/2] RUN"), "{piped:?}");
}

#[test]
fn pushed_layers_are_compressed_with_gzip() {
    let host = host();
    let _registry = Registry::start(&host, false);
    let text = "FROM busybox:1\nRUN echo packed > /file\n";
    let path = directory(&host, "packed", &[("Dockerfile", text)]);
    let name = format!("{REGISTRY}/packed:1");
    build(&host, &format!("-t {name} {path}"));
    docker(&host, &format!("push --quiet {name}"));
    let url = format!("http://{REGISTRY}/v2/packed/manifests/1");
    let accept = "Accept: application/vnd.oci.image.manifest.v1+json";
    let manifest = run(host.in_network("curl").args(["-sS", "-H", accept, &url]));
    let manifest: serde_json::Value = serde_json::from_str(&manifest.stdout).unwrap();
    let layers = manifest["layers"].as_array().unwrap();
    assert!(!layers.is_empty());
    for layer in layers {
        let kind = layer["mediaType"].as_str().unwrap();
        assert!(
            kind.ends_with("tar+gzip") || kind.ends_with("tar.gzip"),
            "{manifest}"
        );
    }
    let archive = host.path("packed.tar");
    docker(&host, &format!("save --output {archive} {name}"));
    docker(&host, &format!("rmi {name}"));
    docker(&host, "builder prune --all --force");
    for again in [
        format!("pull --quiet {name}"),
        format!("load --quiet --input {archive}"),
    ] {
        docker(&host, &again);
        assert_eq!(
            docker(&host, &format!("run --rm {name} cat /file")),
            "packed\n"
        );
        docker(&host, &format!("rmi {name}"));
    }
}
