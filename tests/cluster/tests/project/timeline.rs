//! The events in `shoal project history`.

use std::{fs, time::Duration};

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_up_to,
};

const PROJECT: &str = r"
services:
  web:
    image: busybox:1
    command: [httpd, -f]
    stop_grace_period: 0s
    environment: {VERSION: 'NUMBER'}
    x-routes: ['http://NAME.test:80']
    deploy: {update_config: {monitor: 200ms}}
";

fn deploy(host: &Host, name: &str, version: &str) {
    let (path, text) = (host.path("compose.yaml"), PROJECT.replace("NAME", name));
    fs::write(&path, text.replace("NUMBER", version)).unwrap();
    shoal(
        host,
        &format!("deploy -p {name} -f {path} --yes --no-check"),
    );
}

fn rows(host: &Host, flags: &str) -> Vec<String> {
    let format = "{{.Project}}|{{.Status}}|{{.Description}}";
    let text = shoal(host, &format!("project history {flags} --format {format}"));
    text.lines().rev().map(str::to_owned).collect()
}

#[test]
fn the_history_says_who_has_changed_a_project_and_survives_its_deployments() {
    let flags = ["--api-addr", "127.0.0.1:2376"];
    let host = &Host::new().unwrap().with_args(&flags).into_local();
    load_busybox(host);
    deploy(host, "shop", "1");
    deploy(host, "blog", "1");

    let token = shoal(host, "token create ci --role deploy --stack shop");
    let as_ci = |line: &str| {
        let mut client = host.in_network(cluster_tests::binary());
        client.args(line.split(' '));
        client.env("SHOAL_HOST", "tcp://127.0.0.1:2376");
        client.env("SHOAL_TOKEN", token.trim());
        client.env("DOCKER_CONFIG", host.path("remote-config"));
        let output = client.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    as_ci("project -p shop stop --yes");
    for line in [
        "project -p shop start --yes",
        "project -p shop start --yes",
        "project -p shop scale web=2 --yes",
        "project -p shop restart web --yes",
        "project -p shop maintenance on",
        "project -p shop maintenance off",
        "project -p shop maintenance off",
        "service scale -d blog_web=2",
        "service update -d --env-add PASSWORD=hunter2 blog_web",
    ] {
        shoal(host, line);
    }
    deploy(host, "shop", "2");

    let own = as_ci("project history --all");
    contains_all(&own, &["stopped", "(token ci)"]);
    assert!(!own.contains("access") && !own.contains("blog"), "{own}");
    shoal(host, "token rm ci");

    let expected = [
        "shop|deployed|Create service shop_web, and 1 more",
        "blog|live|Create service blog_web, and 1 more",
        "shop|access|token ci has got the role deploy",
        "shop|stopped|",
        "shop|started|",
        "shop|scaled|web to 2",
        "shop|restarted|web",
        "shop|maintenance|on",
        "shop|maintenance|off",
        "blog|scaled|web to 2",
        "blog|changed|web",
        "shop|live|Update service shop_web",
        "shop|access|token ci was revoked",
    ];
    assert_eq!(rows(host, "--all --events"), expected);
    assert_eq!(rows(host, "-p shop"), [expected[0], expected[11]]);
    assert_eq!(rows(host, "--all --events --since 0s"), [""; 0]);

    // A new project of the same name starts with an empty history.
    shoal(host, "project -p shop rm --yes");
    deploy(host, "shop", "3");
    let created = "shop|live|Create service shop_web, and 1 more";
    assert_eq!(rows(host, "-p shop --events"), [created]);
}

#[test]
fn a_lasting_problem_is_in_the_history_with_its_end() {
    let host = &Host::local();
    load_busybox(host);
    deploy(host, "shop", "1");
    shoal(
        host,
        "service update -d --update-order stop-first --args false shop_web",
    );

    let (limit, read) = (Duration::from_mins(3), || {
        rows(host, "-p shop --events").join("\n")
    });
    wait_up_to(limit, "the problem", read, |all| {
        all.contains("of shop_web, not resolved")
    });
    contains_all(&try_shoal(host, "status").stdout, &["shop_web"]);

    deploy(host, "shop", "2");
    wait_up_to(limit, "its end", read, |all| {
        all.contains(" min") && !all.contains("not resolved")
    });
}
