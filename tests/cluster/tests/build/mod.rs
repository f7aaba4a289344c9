//! Image builds with Docker's classic builder, with Compose and BuildKit, and with `shoal build`.

mod application;
mod ci;
mod classic;
mod cli;
mod clients_slow;
mod crashes;
mod dockerfiles;
mod guards;
mod inputs_and_outputs;
mod memory_slow;
mod results;
mod steps;

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use cluster_tests::{
    Host, Output,
    line::{contains_all, docker, docker_json, load_busybox, refused, try_docker},
    wait_for,
};

use crate::clients::python_sdk::environment;

pub(crate) fn host() -> Host {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    host
}

/// Creates a directory with these files, and returns its path.
pub(crate) fn directory(host: &Host, name: &str, files: &[(&str, &str)]) -> String {
    let root = host.dir().join(name);
    for (path, text) in files {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root.to_str().unwrap().to_owned()
}

pub(crate) fn run(command: &mut Command) -> Output {
    let output = command.output().unwrap();
    Output {
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Runs `docker build` with the classic builder, even if buildx is installed.
fn try_build(host: &Host, words: &str) -> Output {
    run(host
        .in_network("timeout")
        .args(["60", "docker", "--host", &host.socket(), "build"])
        .args(words.split_whitespace())
        .env("DOCKER_BUILDKIT", "0"))
}

#[track_caller]
pub(crate) fn build(host: &Host, words: &str) -> String {
    try_build(host, words).success(words)
}

/// Runs Compose and returns its output.
pub(crate) fn compose(host: &Host, directory: &str, words: &str) -> String {
    let said = run(host
        .in_network("timeout")
        .arg("100")
        .arg(environment("docker-compose"))
        .args(words.split_whitespace())
        .current_dir(directory)
        .env("DOCKER_HOST", host.socket()));
    format!("{}{}", said.stdout, said.stderr)
}

const SHOP: &str = r#"ARG base=busybox:1
FROM $base AS build
ARG greeting=hello
WORKDIR /src
COPY src .
RUN echo "$greeting $(cat name)" > out && chmod 600 out && ln -s out link && rm name

FROM busybox:1 AS unused
RUN false

FROM busybox:1
LABEL team=shop
ENV PAGE=/www/index.html MODE=fast
COPY --from=build --chown=www:www --chmod=644 /src/out /www/index.html
COPY --from=build /src/ /all/
RUN <<END
set -e
test "$MODE" = fast
cat "$PAGE" > /copied
END
USER www
EXPOSE 80
ENTRYPOINT ["/bin/cat"]
CMD ["/www/index.html"]
"#;

#[test]
fn a_repeated_multi_stage_build_uses_the_cache() {
    let host = host();
    let files = [
        ("Dockerfile", SHOP),
        ("src/name", "world"),
        ("src/sub/secret.log", "no"),
        (".dockerignore", "**/*.log\n"),
    ];
    let shop = directory(&host, "shop", &files);
    let said = build(&host, &format!("-t shop:1 -t other {shop}"));
    contains_all(
        &said,
        &[
            "Step 1/",
            "Successfully built ",
            "Successfully tagged shop:1",
            "Successfully tagged other:latest",
        ],
    );
    assert!(!said.contains("RUN false"), "{said}");
    assert_eq!(docker(&host, "run --rm shop:1"), "hello world\n");
    let shown = |path: &str| {
        docker(
            &host,
            &format!("run --rm --entrypoint stat shop:1 -c %a:%u:%g:%F {path}"),
        )
    };
    assert_eq!(shown("/www/index.html"), "644:33:33:regular file\n");
    assert_eq!(shown("/all/out"), "600:0:0:regular file\n");
    assert_eq!(shown("/all/link"), "777:0:0:symbolic link\n");
    let listed = docker(&host, "run --rm --entrypoint ls shop:1 -A /all /all/sub");
    assert!(
        !listed.contains("name") && !listed.contains("secret"),
        "{listed}"
    );
    let image = &docker_json(&host, "image inspect shop:1")[0];
    assert_eq!(image["Config"]["User"], "www");
    assert_eq!(image["Config"]["Labels"]["team"], "shop");
    let ports = serde_json::json!({"80/tcp": {}});
    assert_eq!(image["Config"]["ExposedPorts"], ports);
    let id = image["Id"].clone();
    let short = &id.as_str().unwrap()[7..19];
    contains_all(
        &said,
        &[&format!(" ---> {short}\nSuccessfully built {short}\n")],
    );

    let again = build(&host, &format!("-t shop:2 {shop}"));
    // Every step except `FROM` is cached.
    let (steps, stages) = (
        again.matches("Step ").count(),
        again.matches(" : FROM").count(),
    );
    assert_eq!(
        again.matches("Using cache").count(),
        steps - stages,
        "{again}"
    );
    let image = &docker_json(&host, "image inspect shop:2")[0];
    assert_eq!(image["Id"], id, "the same steps give the same image");

    let other = build(&host, &format!("-q --build-arg greeting=bye {shop}"));
    let said = docker(&host, &format!("run --rm {}", other.trim()));
    assert_eq!(said, "bye world\n");
    // Intermediate steps are not listed as images.
    let dangling = docker(&host, "images --quiet --filter dangling=true");
    assert_eq!(dangling.lines().count(), 1, "{dangling}");
    assert_eq!(docker(&host, "ps --all --quiet"), "");
}

#[test]
fn the_build_cache_is_kept_until_it_is_pruned() {
    let mut host = host();
    let text = "FROM busybox:1\nRUN cat /proc/sys/kernel/random/uuid > /once\n";
    let once = directory(&host, "once", &[("Dockerfile", text)]);
    let made = |host: &Host| {
        build(host, &format!("-t once {once}"));
        docker(host, "run --rm once cat /once")
    };
    let first = made(&host);
    host.kill_daemon();
    host.start();
    assert_eq!(made(&host), first, "a restart lost the cache");
    docker(&host, "rmi once");
    // Nothing is pruned while the cache is within the limit.
    for room in ["keep-storage=1000000000", "min-free-space=1"] {
        let path = format!("/build/prune?all=1&{room}");
        assert_eq!(host.api("POST", &path, None)["SpaceReclaimed"], 0);
    }
    assert_eq!(made(&host), first);
    docker(&host, "rmi once");
    let pruned = docker(&host, "builder prune --force");
    assert!(pruned.contains("Total reclaimed space"), "{pruned}");
    let second = made(&host);
    assert_ne!(second, first);
    build(&host, &format!("--no-cache -t once {once}"));
    assert_ne!(docker(&host, "run --rm once cat /once"), second);
}

#[test]
fn a_failed_build_reports_why_it_failed() {
    let host = host();
    let images = docker(&host, "images --all --quiet");
    let failing = |text: &str| {
        let files = [("Dockerfile", text), ("file", "x")];
        let path = directory(&host, "failing", &files);
        try_build(&host, &path)
    };
    let failed = failing("FROM busybox:1\nRUN echo why; exit 7\n");
    assert_eq!(failed.status.code(), Some(7), "{failed:?}");
    assert!(failed.stdout.contains("why\n"), "{failed:?}");
    let message = "exit 7' returned a non-zero code: 7";
    contains_all(&failed.stderr, &[message]);
    for (text, message) in [
        (
            "FROM busybox:1\n\nFOO x\n",
            "dockerfile parse error on line 3: unknown instruction: FOO",
        ),
        (
            "FROM busybox:1\nCOPY none /\n",
            "file not found in build context",
        ),
        (
            "FROM busybox:1\nCOPY ../../../etc/hostname /x\n",
            "file not found in build context",
        ),
        (
            "FROM busybox:1\nRNU true\n",
            "unknown instruction: RNU (did you mean RUN?)",
        ),
        ("FROM busybox:1\nSTOPSIGNAL NOPE\n", "invalid signal: NOPE"),
        (
            "FROM busybox:1\nVOLUME \"\"\n",
            "VOLUME specified can not be an empty string",
        ),
        (
            "FROM busybox:1\nWORKDIR /etc/passwd/x\n",
            "WORKDIR /etc/passwd/x: /etc/passwd is not a directory",
        ),
        (
            "FROM --platform=s390x busybox:1\nRUN true\n",
            "RUN needs a linux/s390x node, but this node is linux/",
        ),
        ("FROM busybox:1\nUSER stranger\nRUN true\n", "stranger"),
    ] {
        refused(&failing(text), message);
    }
    assert_eq!(docker(&host, "images --all --quiet"), images);
    assert_eq!(docker(&host, "ps --all --quiet"), "");
}

#[test]
fn the_dockerfile_can_be_outside_the_context() {
    let host = host();
    let text = "FROM busybox:1\nCOPY a b /x/\nRUN cat /x/a /x/b > /both\n";
    let files = [
        ("c/a", "1"),
        ("c/b", "2"),
        ("c/d", "3"),
        ("own.dockerfile", text),
    ];
    let path = directory(&host, "shoal", &files);
    let (file, context) = (format!("{path}/own.dockerfile"), format!("{path}/c"));
    let id = host.shoal(&[
        "build", "--quiet", "--file", &file, "--tag", "mine", &context,
    ]);
    assert!(id.starts_with("sha256:"), "{id}");
    assert_eq!(docker(&host, "run --rm mine cat /both"), "12");
    assert_eq!(docker(&host, "run --rm mine ls /x"), "a\nb\n");
    let said = try_docker(&host, "history --no-trunc mine").success("history");
    contains_all(&said, &["COPY a b /x/"]);
    // The Docker CLI truncates the context archive when it adds a Dockerfile to it.
    build(&host, &format!("--file {file} --tag theirs {context}"));
    assert_eq!(docker(&host, "run --rm theirs cat /both"), "12");
}

const PLACES: &str = r#"FROM scratch AS first
COPY --from=busybox:1 /bin /bin
ENV PATH=/opt/bin:$PATH NAME=env
ARG NAME=arg
RUN echo "$NAME $PATH" >/said

FROM busybox:1
RUN mkdir /data && echo old >/data/conf && ln -s /data/conf /etc/conf
COPY --from=first /said /said
COPY <<END /text
{"it's": "quoted"}
END
WORKDIR /app
COPY a b /app
COPY d/* /files
COPY none* /files/
COPY conf /etc/conf
COPY private /new
COPY --chown=:www a /of-group
USER www
WORKDIR /srv/shop/api
RUN touch ../made
"#;

#[test]
fn the_copy_instruction_puts_files_in_the_same_places_as_docker_does() {
    let host = host();
    let files = [
        ("Dockerfile", PLACES),
        ("a", "a"),
        ("b", "b"),
        ("d/x", "x"),
        ("d/s/y", "y"),
        ("conf", "new\n"),
        ("private/z", "z"),
    ];
    let path = directory(&host, "places", &files);
    let private = fs::Permissions::from_mode(0o700);
    fs::set_permissions(host.dir().join("places/private"), private).unwrap();
    build(&host, &format!("-t places {path}"));
    let show = |words: &str| docker(&host, &format!("run --rm --user 0 places {words}"));
    assert_eq!(
        show("cat /said /text /data/conf"),
        "env /opt/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n{\"it's\": \"quoted\"}\nnew\n"
    );
    assert_eq!(show("ls /app /files"), "/app:\na\nb\n\n/files:\nx\ny\n");
    assert_eq!(
        show("stat -c %a:%u:%g /new /of-group /srv/shop"),
        "755:0:0\n644:0:33\n755:33:33\n"
    );
}

/// A child process that is killed on drop.
pub(crate) struct Child(pub(crate) std::process::Child);

impl Drop for Child {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

const ELSEWHERE: &str = "FROM busybox:1
ADD http://127.0.0.1:8098/a%20file http://127.0.0.1:8098/b[1].tar /x/
ADD --chmod=755 --checksum=sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad http://me:s3cret@127.0.0.1:8098/abc /abc
ADD http://127.0.0.1:8098/code.git#second:docs /docs/
";

#[test]
fn a_build_can_fetch_files_and_its_context_from_urls_and_git_repositories() {
    let host = host();
    let files = [
        ("a file", "first"),
        ("b[1].tar", "no archive"),
        ("abc", "abc"),
        ("Dockerfile", "FROM busybox:1\nCMD [\"echo\", \"alone\"]\n"),
        ("work/docs/page", "written"),
        ("work/Dockerfile", "FROM busybox:1\nCOPY . /all\n"),
        ("work/.dockerignore", "*\n!docs\n"),
        ("work/private", "x"),
    ];
    let served = directory(&host, "served", &files);
    let git = |words: &str| {
        let named = ["-c", "user.name=test", "-c", "user.email=test@localhost"];
        let done = run(Command::new("git").args(named).args(words.split(' ')));
        done.success(words);
    };
    let work = format!("{served}/work");
    git(&format!("init --quiet --initial-branch first {work}"));
    git(&format!("-C {work} add ."));
    git(&format!("-C {work} commit --quiet --message one"));
    git(&format!("-C {work} branch second"));
    git(&format!("clone --quiet --bare {work} {served}/code.git"));
    git(&format!("-C {served}/code.git update-server-info"));
    let serve = ["httpd", "-f", "-p", "127.0.0.1:8098", "-h", &served];
    let _server = Child(host.in_network("busybox").args(serve).spawn().unwrap());
    let file = || host.get("http://127.0.0.1:8098/abc");
    wait_for("the server", file, Result::is_ok).unwrap();

    let path = directory(&host, "own", &[("Dockerfile", ELSEWHERE)]);
    build(&host, &format!("-t mixed {path}"));
    let show = "run --rm mixed stat -c %a:%u:%s:%n /x/a\u{a0}file /x/b[1].tar /abc /docs/page";
    let show: Vec<String> = show
        .split(' ')
        .map(|word| word.replace('\u{a0}', " "))
        .collect();
    let show: Vec<&str> = show.iter().map(String::as_str).collect();
    assert_eq!(
        host.docker(&show),
        "600:0:5:/x/a file\n600:0:10:/x/b[1].tar\n755:0:3:/abc\n644:0:7:/docs/page\n"
    );
    // A file with a checksum is not downloaded again.
    fs::rename(format!("{served}/abc"), format!("{served}/away")).unwrap();
    let again = build(&host, &format!("-t mixed {path}"));
    fs::rename(format!("{served}/away"), format!("{served}/abc")).unwrap();
    assert_eq!(again.matches("Using cache").count(), 3, "{again}");
    let history = docker(&host, "history --no-trunc mixed");
    assert!(again.contains("http://127.0.0.1:8098/abc /abc"), "{again}");
    for said in [&again, &history] {
        assert!(!said.contains("s3cret"), "{said}");
    }

    let wrong = ELSEWHERE.replace("=sha256:ba", "=sha256:bb");
    let path = directory(&host, "wrong", &[("Dockerfile", &wrong)]);
    refused(&try_build(&host, &path), "expected sha256:bb");
    let missing = "FROM busybox:1\nADD http://127.0.0.1:8098/none /\n";
    let path = directory(&host, "missing", &[("Dockerfile", missing)]);
    refused(&try_build(&host, &path), "404 Not Found");

    let from = |url: &str| {
        let url = format!("http://127.0.0.1:8098/{url}");
        host.shoal(&["build", "--quiet", "--tag", "far", &url]);
    };
    from("Dockerfile");
    assert_eq!(docker(&host, "run --rm far"), "alone\n");
    from("code.git#first");
    let all = docker(&host, "run --rm far find /all -type f");
    assert_eq!(all, "/all/docs/page\n");
    let file =
        "services: {far: {build: \"http://127.0.0.1:8098/code.git#first\", image: composed}}";
    let path = directory(&host, "composed", &[("compose.yaml", file)]);
    compose(&host, &path, "build");
    assert_eq!(
        docker(&host, "run --rm composed cat /all/docs/page"),
        "written"
    );
}

const COMPOSE: &str = r#"
services:
  web:
    build:
      context: web
      args: { word: hello }
      secrets: [ token ]
    image: built-web
    ports: [ "127.0.0.1:8085:80" ]
  job:
    build: { context: job, target: first }
secrets:
  token: { file: token.txt }
"#;
const WEB: &str = r#"# syntax=docker/dockerfile:1
FROM busybox:1
ARG word
COPY --link pages /www
RUN --mount=type=cache,target=/cache --mount=type=secret,id=token \
    echo "$word $(cat /run/secrets/token)" > /www/index.html && date > /cache/seen
RUN --mount=type=cache,target=/cache test -s /cache/seen && test ! -s /run/secrets/token
CMD ["httpd", "-f", "-h", "/www"]
"#;
const JOB: &str = "FROM busybox:1 AS first\nCMD [\"echo\", \"done\"]\nFROM first\nRUN false\n";

#[test]
fn docker_compose_can_build_and_run_an_application() {
    let host = host();
    let files = [
        ("compose.yaml", COMPOSE),
        ("token.txt", "s3cret"),
        ("web/Dockerfile", WEB),
        ("web/pages/deep/er/file", "x"),
        ("job/Dockerfile", JOB),
    ];
    let app = directory(&host, "app", &files);
    let said = compose(&host, &app, "build");
    contains_all(&said, &["[web 4/4] RUN", " job  Built\n", " web  Built\n"]);
    compose(&host, &app, "up --build --detach --pull never");
    let page = wait_for(
        "the page",
        || host.get("http://127.0.0.1:8085/"),
        Result::is_ok,
    );
    assert_eq!(page.unwrap(), "hello s3cret\n");
    let copied = docker(&host, "run --rm built-web cat /www/deep/er/file");
    assert_eq!(copied, "x");
    let left = "run --rm built-web find / -maxdepth 1 -name cache -o -maxdepth 1 -name run";
    assert_eq!(docker(&host, left), "", "a mount point was left behind");
    compose(&host, &app, "down --timeout 1");
    assert_eq!(docker(&host, "ps --all --quiet"), "");

    let failing = "FROM busybox:1 as first\nRUN echo why && exit 3\n";
    fs::write(Path::new(&app).join("job/Dockerfile"), failing).unwrap();
    let said = compose(&host, &app, "build job");
    // Two of Compose's goroutines race to report the error, each with a prefix of its own.
    let message =
        ": process \"/bin/sh -c echo why && exit 3\" did not complete successfully: exit code: 3";
    let warning = "FromAsCasing: 'as' and 'FROM' keywords' casing do not match (line 1)";
    contains_all(&said, &["why\n", message, warning]);
}

#[test]
fn cross_platform_builds_work_without_emulation() {
    let host = host();
    let text = "FROM --platform=$BUILDPLATFORM busybox:1 AS made\nARG TARGETARCH\nRUN echo $TARGETARCH > /file\nFROM scratch\nCOPY --from=made /file /file\nWORKDIR /a/b\nENV C=d\n";
    let path = directory(&host, "other", &[("Dockerfile", text)]);
    build(&host, &format!("--platform linux/s390x -t other {path}"));
    let format = "{{.Os}}/{{.Architecture}}";
    let shown = host.docker(&["image", "inspect", "other", "--format", format]);
    assert_eq!(shown, "linux/s390x\n");
    let out = host.path("out");
    host.shoal(&[
        "build",
        "--platform",
        "linux/s390x",
        "--output",
        &out,
        &path,
    ]);
    let made = fs::read_to_string(format!("{out}/file")).unwrap();
    assert_eq!(made, "s390x\n");
}

#[test]
fn a_dockerfile_is_checked_without_being_built() {
    let host = host();
    let images = docker(&host, "images --all --quiet");
    let text = "FROM busybox:1\nENV A=$NONE\nRUN false\nCMD b\n";
    let path = directory(&host, "checked", &[("Dockerfile", text)]);
    let checked = host.try_shoal(&["build", "--check", &path]);
    assert_eq!(checked.status.code(), Some(1), "{checked:?}");
    contains_all(
        &checked.stdout,
        &[
            "Usage of undefined variable '$NONE'\nDockerfile:2\n",
            "   4 | >>> CMD b\n",
            "Check complete, 2 warnings have been found!\n",
        ],
    );
    fs::write(format!("{path}/Dockerfile"), "FROM busybox:1\n").unwrap();
    let said = host.shoal(&["build", "--check", &path]);
    assert_eq!(said, "Check complete, no warnings found.\n");
    assert_eq!(docker(&host, "images --all --quiet"), images);
}
