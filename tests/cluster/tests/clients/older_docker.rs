//! Debian's Docker CLI, which is several years old, works with Shoal.

use std::{
    fs,
    io::Write,
    process::Command,
    time::{Duration, SystemTime},
};

use cluster_tests::{Host, Output, line::load_busybox, wait_for};

use crate::clients::python_sdk::environment;

struct Old(Host);

impl Old {
    fn try_run(&self, line: &str, script: &str) -> Output {
        let mut command = self.command(line);
        if !script.is_empty() {
            command.args(["sh", "-c", script]);
        }
        ended(command.output().unwrap())
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.0.in_network("timeout");
        command
            .arg("60")
            .arg(environment("older-docker"))
            .args(line.split_whitespace())
            .env("DOCKER_HOST", self.0.socket());
        command
    }

    /// Builds with the BuildKit client that predates buildx. `context` is an optional context
    /// archive.
    fn build(&self, line: &str, context: Option<&str>) -> Output {
        let mut command = self.command(&format!("build {line}"));
        command.env("DOCKER_BUILDKIT", "1");
        if let Some(archive) = context {
            command.stdin(fs::File::open(archive).unwrap());
        }
        ended(command.output().unwrap())
    }

    #[track_caller]
    fn run(&self, line: &str, script: &str) -> String {
        let output = self.try_run(line, script);
        assert!(output.status.success(), "{line} {script}: {output:?}");
        output.stdout
    }
}

fn ended(output: std::process::Output) -> Output {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Output {
        status: output.status,
        stdout: text(output.stdout),
        stderr: text(output.stderr),
    }
}

#[test]
fn an_older_docker_cli_can_build_images_with_buildkit() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    let old = Old(host);
    let (context, secret, out) = (old.0.path("context"), old.0.path("key"), old.0.path("out"));
    fs::create_dir(&context).unwrap();
    let file = "FROM busybox:1\nARG WHO\nCOPY . /app/\n\
                RUN --mount=type=secret,id=key cat /run/secrets/key >/key; echo hello $WHO >/said\n";
    fs::write(format!("{context}/Dockerfile"), file).unwrap();
    fs::write(format!("{context}/.dockerignore"), "left\n").unwrap();
    fs::write(format!("{context}/left"), "").unwrap();
    fs::write(&secret, "hidden\n").unwrap();
    let flags = format!("--build-arg WHO=me --secret id=key,src={secret}");
    let built = old.build(&format!("-q -t built:1 {flags} {context}"), None);
    assert!(built.status.success(), "{built:?}");
    assert!(built.stdout.starts_with("sha256:"), "{built:?}");
    let inside = old.run("run --rm built:1", "cat /said /key; ls -A /app");
    assert_eq!(inside, "hello me\nhidden\n.dockerignore\nDockerfile\n");
    let shown = old.build(
        &format!("--progress plain --no-cache {flags} {context}"),
        None,
    );
    assert!(shown.stderr.contains("COPY . /app/"), "{shown:?}");

    let written = old.build(&format!("-o {out} {flags} {context}"), None);
    assert!(written.status.success(), "{written:?}");
    assert_eq!(
        fs::read_to_string(format!("{out}/said")).unwrap(),
        "hello me\n"
    );

    let archive = old.0.path("context.tar");
    let tar = Command::new("tar")
        .args(["-C", &context, "-cf", &archive, "."])
        .status();
    assert!(tar.unwrap().success());
    let sent = old.build("-q -t built:2 -", Some(&archive));
    assert!(sent.status.success(), "{sent:?}");
    assert_eq!(old.run("run --rm built:2", "cat /said"), "hello\n");

    // Each file is sent in a separate message.
    fs::create_dir(format!("{context}/many")).unwrap();
    let an_hour_ago = SystemTime::now() - Duration::from_hours(1);
    for number in 0..5000 {
        let mut file = fs::File::create(format!("{context}/many/{number}")).unwrap();
        file.write_all(b"x").unwrap();
        file.set_modified(an_hour_ago).unwrap();
    }
    let all = |name: &str| {
        let built = old.build(&format!("-q -t {name} {context}"), None);
        assert!(built.status.success(), "{built:?}");
        let script = "cat /app/many/* | tr -d x; ls /app/many | wc -l";
        old.run(&format!("run --rm {name}"), script)
    };
    assert_eq!(all("built:3"), "5000\n");
    // Unchanged files are not uploaded again.
    fs::write(format!("{context}/many/7"), "new").unwrap();
    fs::remove_file(format!("{context}/many/8")).unwrap();
    assert_eq!(all("built:4"), "new4999\n");
    let file = "FROM busybox:1\nCOPY --from=more many /many\n";
    fs::write(format!("{context}/Dockerfile"), file).unwrap();
    let more = format!("more={context}");
    let words = ["build", "--quiet", "--build-context", &more, &context];
    let program = old.0.try_shoal(&words);
    assert!(program.status.success(), "{program:?}");

    fs::write(
        format!("{context}/Dockerfile"),
        "FROM busybox:1\nRUN exit 3\n",
    )
    .unwrap();
    let failed = old.build(&context, None);
    assert_eq!(failed.status.code(), Some(1), "{failed:?}");
    assert!(failed.stderr.contains("exit code: 3"), "{failed:?}");
}

#[test]
fn an_older_docker_cli_can_manage_containers() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    let old = Old(host);
    assert_eq!(
        old.run("run --rm busybox:1", "echo out; echo err >&2"),
        "out\n"
    );
    assert_eq!(
        old.try_run("run --rm busybox:1", "exit 7").status.code(),
        Some(7)
    );
    old.run("network create app", "");
    old.run("volume create data", "");
    let flags = "--name web --network app --network-alias front -p 8080:80 -v data:/data -e A=b --restart always \
                 --memory 64m --health-cmd true --health-interval 1s";
    let script = "echo $A >/data/file; echo ready; exec sleep 1000";
    old.run(&format!("run -d {flags} busybox:1"), script);
    wait_for(
        "the container to be healthy",
        || old.run("ps --format {{.Names}}|{{.Status}}|{{.Ports}}", ""),
        |line| line.contains("(healthy)") && line.contains("0.0.0.0:8080->80/tcp"),
    );
    wait_for(
        "the output",
        || old.run("logs web", ""),
        |log| log == "ready\n",
    );
    assert_eq!(old.run("exec web cat /data/file", ""), "b\n");
    let name = old.run(
        "run --rm --network app busybox:1",
        "nslookup front >/dev/null && echo found",
    );
    assert_eq!(name, "found\n");
    let (there, back) = (old.0.path("there"), old.0.path("back"));
    fs::write(&there, "copied\n").unwrap();
    old.run(&format!("cp {there} web:/tmp/file"), "");
    old.run(&format!("cp web:/tmp/file {back}"), "");
    assert_eq!(fs::read_to_string(&back).unwrap(), "copied\n");
    assert!(old.run("diff web", "").contains("A /tmp/file"));
    assert!(old.run("top web", "").contains("sleep 1000"));
    assert!(
        old.run("stats --no-stream --format {{.Name}} web", "")
            .contains("web")
    );
    let inspected = "inspect --format {{.State.Status}}|{{.HostConfig.Memory}}|{{.Config.Env}} web";
    let told = old.run(inspected, "");
    assert!(told.starts_with("running|67108864|[A=b"), "{told}");
    old.run("restart -t 0 web", "");
    old.run("pause web", "");
    old.run("unpause web", "");
    old.run("rename web page", "");
    old.run("commit page made:1", "");
    assert_eq!(old.run("run --rm made:1", "cat /tmp/file"), "copied\n");
    old.run("stop -t 0 page", "");
    old.run("rm -v page", "");
    old.run("network rm app", "");
    old.run("volume rm data", "");
    assert_eq!(old.run("ps -aq", ""), "");
    old.run("system prune --force", "");
}
