//! Errors for common beginner mistakes explain how to fix them.

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

use crate::build::{directory, host};

fn said(host: &Host, line: &str) -> String {
    let output = try_shoal(host, line);
    assert!(!output.status.success(), "{line}: {output:?}");
    output.stderr
}

#[test]
fn error_messages_explain_common_user_mistakes() {
    let host = host();
    let files = [
        ("Dockerfile", "FROM busybox:1\nCOPY --chmod=755 . /app/\n"),
        ("windows", "#!/bin/sh\r\necho\r\n"),
        ("bash", "#!/bin/bash\n"),
        ("bare", "echo\n"),
    ];
    let place = directory(&host, "app", &files);
    shoal(&host, &format!("build --quiet --tag app:1 {place}"));
    for (program, code, why) in [
        ("windows", 127, "CRLF"),
        ("bash", 127, "names the interpreter \"/bin/bash\""),
        ("bare", 125, "first line such as #!/bin/sh"),
    ] {
        let output = try_shoal(&host, &format!("run --rm app:1 /app/{program}"));
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        contains_all(&output.stderr, &[why]);
    }
    contains_all(
        &said(&host, "run --rm app:1 -d"),
        &["Flags go before the image"],
    );
    contains_all(
        &said(&host, "run --rm --cap-add NETADMIN app:1 true"),
        &["NET_ADMIN"],
    );
    contains_all(
        &said(&host, "run --rm -v a:/a:readonly app:1 true"),
        &["use ro or rw", "check -v"],
    );
    shoal(&host, "tag app:1 example.com/team/app");
    for verb in ["rm", "start", "logs"] {
        let told = said(&host, &format!("{verb} example.com/team/app"));
        contains_all(
            &told,
            &["No such container: example.com/team/app", "is an image"],
        );
    }
    let unknown = try_shoal(&host, "run --rm --sysctl net.foo=1 app:1 true");
    assert_eq!(unknown.status.code(), Some(125), "{unknown:?}");
    let stages = [(
        "Dockerfile",
        "FROM busybox:1 AS build\nFROM scratch\nCOPY --from=biuld /bin /bin\n",
    )];
    let line = format!("build {}", directory(&host, "stages", &stages));
    contains_all(&said(&host, &line), &["(did you mean build?)"]);
    let line = format!("build --target x {place}");
    contains_all(&said(&host, &line), &["FROM IMAGE AS NAME"]);
    contains_all(
        &said(&host, &format!("build {place}/Dockerfile")),
        &["--file"],
    );
}

#[test]
fn a_container_can_restart_after_its_node_leaves_the_swarm() {
    let host = host();
    shoal(&host, "run -d --name first -p 2377:80 busybox:1 sleep 1000");
    let init = "swarm init --advertise-addr 127.0.0.1";
    contains_all(
        &said(&host, init),
        &["Address already in use", "--listen-addr"],
    );
    shoal(&host, "rm --force first");
    shoal(&host, init);

    let network = shoal(&host, "network create --driver overlay --attachable net");
    shoal(
        &host,
        "run -d --name second --network net busybox:1 sleep 1000",
    );
    shoal(&host, "swarm leave --force");
    shoal(
        &host,
        &format!("network disconnect {} second", network.trim()),
    );
    shoal(&host, "restart --time 0 second");
}

#[test]
fn cli_errors_include_hints_for_common_mistakes() {
    let host = Host::local();
    load_busybox(&host);
    shoal(
        &host,
        "run -d --name first -p 8081:80 -v data:/data busybox:1 sleep 1000",
    );
    contains_all(&said(&host, "volume rm data"), &[" is first"]);
    contains_all(
        &said(&host, "service logs first"),
        &["first is a container"],
    );
    for (line, hint) in [
        ("stop frist", "Did you mean first?"),
        ("inspect frist", "Did you mean first?"),
        ("volume rm dta", "Did you mean data?"),
        ("create --name first busybox:1 true", " is first"),
        ("kill --signal TREM first", "such as TERM"),
        (
            "create --log-driver jsno busybox:1 true",
            "shoal info lists the drivers",
        ),
        (
            "create --security-opt a=b busybox:1 true",
            "no-new-privileges",
        ),
    ] {
        contains_all(&said(&host, line), &[hint]);
    }
    shoal(
        &host,
        "service create -d --name web -p 8080:80 -p 8081:80 shoal/hello",
    );
    host.wait_running("web", 1);
    wait_for(
        "the doctor to name the container",
        || try_shoal(&host, "doctor"),
        |told| format!("{}{}", told.stdout, told.stderr).contains("in use by container first"),
    );
    shoal(&host, "logs /first");
    contains_all(
        &said(&host, "service rm shoal/hello"),
        &["service shoal/hello not found"],
    );
    let file = "services:\n  a:\n    image: busybox:1\n    healthcheck: {test: [wget, x]}\n    command: sleep\u{a0}9\n";
    let place = directory(&host, "stack", &[("a.yml", file)]);
    let line = format!("stack config -c {place}/a.yml");
    contains_all(
        &try_shoal(&host, &line).stderr,
        &["a.yml:4", "never runs", "a.yml:5", "no-break space"],
    );
    shoal(&host, "network create both");
    host.docker(&[
        "service",
        "create",
        "-d",
        "--name",
        "user",
        "--replicas",
        "0",
        "--network",
        "both",
        "shoal/hello",
    ]);
    shoal(&host, "service rm user");
    contains_all(
        &try_shoal(&host, "network rm both").stderr,
        &["A swarm network named both also exists"],
    );
    assert_eq!(try_shoal(&host, "network rm both").stderr, "");
    let taken = said(&host, "run -d -p 8080:80 busybox:1 true");
    contains_all(&taken, &["a service (see service ls) has it"]);
}
