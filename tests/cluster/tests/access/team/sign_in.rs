//! The start and the end of logins.

use std::fs;

use cluster_tests::{
    Host, Runbook,
    line::{contains_all, create, load_busybox, refused, shoal, try_shoal},
    wait_for,
};
use serde_json::json;

use super::fixture::{HOST, Provider, Running, Visitor, between, server};

const DEVELOPER: &str = "dev@example.com";

/// Returns the start of a script that runs as the visitor, after `shoal team login`.
fn terminal(host: &mut Host, visitor: &Visitor) -> String {
    shoal(host, "ci enable --no-token");
    let reply = visitor.post("action", "action=cli");
    let start = format!(
        "unset SHOAL_HOST DOCKER_HOST; export DOCKER_CONFIG={}\n",
        visitor.dir.path().display()
    );
    host.operate(
        &format!(
            "{start}echo {} | shoal team login {HOST}",
            between(&reply, "<code>", '<')
        ),
        &[],
    );
    start
}

#[test]
fn the_guide_leads_from_a_cluster_to_a_login_and_to_its_end() {
    let (mut host, guide) = (Host::local(), Runbook::read("docs/team.md").unwrap());
    let provider = Provider::start(host.network(), "127.0.0.1");
    let variables = [
        ("HOST", HOST),
        ("ISSUER", &provider.issuer),
        ("CLIENT_ID", "shoal"),
        ("CLIENT_SECRET", "client-secret"),
    ];
    let [enable, connect, add, remove] = guide.scripts().collect::<Vec<_>>()[..] else {
        panic!("the guide has other blocks")
    };
    contains_all(
        &host.operate(enable, &variables),
        &["1/1 ready, certificate valid"],
    );
    host.operate(connect, &variables);
    contains_all(&host.operate(add, &[]), &["blog,shop"]);

    let developer = Visitor::new(&host).signed_in(&provider, "Dev@Example.com");
    let as_developer = terminal(&mut host, &developer);
    let file = "services: {web: {image: shoal/hello, deploy: {update_config: {monitor: 1ms}}}}";
    let script = format!(
        "{as_developer}echo '{file}' >compose.yaml; shoal deploy -yq -p shop; shoal project ls; shoal status; shoal project -p shop history; ! shoal deploy -y -p other 2>&1"
    );
    contains_all(
        &host.operate(&script, &[]),
        &[DEVELOPER, "is not one of your stacks"],
    );
    contains_all(
        &shoal(&host, &format!("audit --filter token={DEVELOPER}")),
        &["SIGN IN", "/services/create"],
    );

    load_busybox(&host);
    create(
        &host,
        "--detach --no-resolve-image --name blog_app --label com.docker.stack.namespace=blog",
        "exec sleep 1000",
    );
    host.wait_running("blog_app", 1);
    shoal(
        &host,
        &format!(
            "team add {DEVELOPER} --role deploy -p shop,blog --allow exec --allow image=busybox --replace"
        ),
    );
    contains_all(&developer.view(""), &["signed-out"]);
    let developer = developer.signed_in(&provider, DEVELOPER);
    let as_developer = terminal(&mut host, &developer);

    let container = shoal(&host, "ps -q --filter name=blog_app");
    let exec = format!(
        "{as_developer}SHOAL_STACK=blog exec {} exec -it {} sleep 777",
        cluster_tests::binary().display(),
        container.trim()
    );
    let _shell = Running::start(
        host.in_network("script")
            .args(["-qc", &exec, "/dev/null"])
            .stdin(std::process::Stdio::piped()),
    );
    let processes = |host: &Host| shoal(host, &format!("top {}", container.trim()));
    wait_for(
        "the shell",
        || processes(&host),
        |list| list.contains("sleep 777"),
    );
    contains_all(&developer.view("service?name=blog_app"), &["shell?"]);
    let mut tab = developer.stream("projects");
    contains_all(&tab.until(&["data: ["]), &[">shop<", ">blog<"]);

    contains_all(
        &host.operate(remove, &[]),
        &["variables and secrets of blog, shop"],
    );
    tab.until(&["signed-out"]);
    wait_for(
        "the shell to end",
        || processes(&host),
        |list| !list.contains("sleep 777"),
    );
    contains_all(&developer.view(""), &["signed-out"]);
    contains_all(
        &host.operate(&format!("{as_developer}! shoal project ls 2>&1"), &[]),
        &["revoked", "shoal team login"],
    );

    let in_group = |address| {
        Visitor::new(&host).sign_in(&provider, &json!({"email": address, "groups": ["support"]}))
    };
    contains_all(&in_group(DEVELOPER), &["is not a member"]);
    contains_all(&in_group("new@example.com"), &["#key="]);
}

#[test]
fn only_a_valid_answer_about_a_member_opens_a_session() {
    let (mut host, provider) = server();
    shoal(&host, &format!("team add {DEVELOPER} --role read"));
    let wrong_secret = provider.command().replace("client-secret", "wrong");
    contains_all(
        &host.operate(&format!("! {wrong_secret} 2>&1"), &[]),
        &["rejected the client"],
    );
    Visitor::new(&host).signed_in(&provider, DEVELOPER);

    let cases = [
        ("nonce", json!("other"), "nonce"),
        ("iss", json!("https://other.test"), "issuer"),
        ("aud", json!("other"), "audience"),
        ("aud", json!(["shoal", "other"]), "audience"),
        ("exp", json!(1), "expired"),
        ("email_verified", json!(false), "not verified"),
        ("email_verified", json!(null), "no verified"),
        ("alg", json!("none"), "ID token"),
        ("key", json!("other.pem"), "ID token is not valid"),
        ("sub", json!("other"), "another account"),
        ("email", json!("stranger@example.com"), "not a member"),
    ];
    for (index, (claim, value, reason)) in cases.into_iter().enumerate() {
        let mut claims = json!({"email": DEVELOPER});
        claims[claim] = value;
        provider.vouch(&claims);
        // Each address has its own limit of attempts.
        let response = Visitor::new(&host).get(
            "login",
            &["-L", "--interface", &format!("127.0.1.{}", index + 1)],
        );
        assert!(
            between(&response, "role=\"alert\">", '<').contains(reason)
                && !response.contains("#key="),
            "{claims}: {response}"
        );
    }

    provider.vouch(&json!({"email": DEVELOPER}));
    let visitor = Visitor::new(&host);
    let answer = visitor.get(between(&visitor.get("login", &[]), "location: ", '\r'), &[]);
    let callback = between(&answer, "Location: ", '\r');
    // Another site can cause such requests, so they do not count as attempts.
    for _ in 0..21 {
        contains_all(
            &Visitor::new(&host).get(callback, &[]),
            &["was not started"],
        );
    }
    contains_all(
        &visitor.get(&format!("{callback}0"), &[]),
        &["was not started"],
    );
    contains_all(
        &visitor.get(&format!("{callback}&iss=other"), &[]),
        &["another issuer"],
    );
    fs::remove_file(provider.dir.path().join("key.pem")).unwrap();
    contains_all(&visitor.get(callback, &[]), &["#key="]);
    contains_all(&visitor.get(callback, &[]), &["rejected the code"]);

    drop(provider);
    let mut visitor = Visitor::new(&host);
    contains_all(
        &visitor.get("login", &[]),
        &["failed to reach", "Use an access token"],
    );
    contains_all(
        &visitor.paste(&shoal(&host, "token create spare --role read")),
        &["#key="],
    );

    let forged = [
        "-H",
        "X-Real-IP: 192.0.2.9",
        "-H",
        "X-Forwarded-For: 192.0.2.9",
    ];
    assert!((0..50).any(|_| visitor.paste("guess").contains("too many attempts")));
    contains_all(&visitor.get("login", &forged), &["too many attempts"]);
}

#[test]
fn no_project_gets_the_name_or_a_session_of_the_page() {
    let (host, provider) = server();
    for flags in [
        format!("--route {HOST}/ui:80"),
        format!("--route http://{}:80", HOST.to_uppercase()),
        "--publish 443:80".to_owned(),
    ] {
        refused(
            &try_shoal(
                &host,
                &format!("service create -d --name thief {flags} shoal/hello"),
            ),
            "web page",
        );
    }
    shoal(
        &host,
        "service create -d --name app --route *.apps.localhost/ui/stream:80 --route app.apps.localhost:80 shoal/hello",
    );
    host.network()
        .wait_routed([127, 0, 0, 1], &["-k", "https://app.apps.localhost"]);
    refused(
        &try_shoal(&host, "team enable app.apps.localhost"),
        "web page",
    );

    shoal(&host, &format!("team add {DEVELOPER} --role admin"));
    let mut visitor = Visitor::new(&host);
    let response = visitor.sign_in(&provider, &json!({"email": DEVELOPER}));
    assert!(
        between(&response, "__Host-shoal-session=", '\r')
            .ends_with("; Path=/; HttpOnly; SameSite=Lax; Secure")
    );
    let form = format!("action=restart&target=app&key={}", visitor.key);
    contains_all(
        &visitor.get(
            "action",
            &["-H", "Origin: https://app.apps.localhost", "-d", &form],
        ),
        &["HTTP/2 403"],
    );
    contains_all(
        &visitor.get("stream/?key=0", &["-H", "Sec-Fetch-Site: same-site"]),
        &["HTTP/2 403"],
    );
    contains_all(
        &visitor.get(&format!("https://{HOST}/swarm"), &[]),
        &["location: /ui/"],
    );
    contains_all(&visitor.view("services"), &[">app<"]);

    // A copy of both secrets is worthless after the sign-out.
    let jar = visitor.dir.path().join("jar");
    let copy = fs::read(&jar).unwrap();
    visitor.post("sign-out", "");
    fs::write(jar, copy).unwrap();
    contains_all(&visitor.view(""), &["signed-out"]);

    // The wildcard now serves the old name, to which open tabs send their secrets.
    visitor.signed_in(&provider, DEVELOPER);
    shoal(&host, "team enable new.localhost");
    assert!(!shoal(&host, "token ls").contains(DEVELOPER));
}

#[test]
fn the_removal_of_an_administrator_lists_what_they_have_created() {
    let (mut host, provider) = server();
    shoal(&host, "team add group:ops --role admin");
    let mut administrator = Visitor::new(&host);
    administrator.sign_in(
        &provider,
        &json!({"email": "admin@example.com", "groups": ["ops"]}),
    );
    let script = terminal(&mut host, &administrator)
        + "shoal team add private@example.net --role admin; SHOAL_TOKEN=$(shoal token create first --role admin) shoal token create second --role read";
    host.operate(&script, &[]);

    let list = || {
        host.shoal(&[
            "token",
            "ls",
            "--format",
            "{{.Name}} {{.Creator}} {{.LastUsed}}",
        ])
    };
    let tokens = wait_for("the use of the token", list, |list| {
        between(list, "first admin@example.com ", '\n').ends_with("ago")
    });
    contains_all(&tokens, &["second first never"]);

    let without_group =
        Visitor::new(&host).sign_in(&provider, &json!({"email": "admin@example.com"}));
    contains_all(&without_group, &["not a member"]);
    contains_all(&administrator.view(""), &["signed-out"]);

    shoal(&host, "token rm first");
    refused(&try_shoal(&host, "team rm admni@example.com"), "no member");
    contains_all(
        &shoal(&host, "team rm admin@example.com"),
        &[
            "shoal token rm second",
            "private@example.net",
            "join tokens",
            "authorized_keys",
        ],
    );
}

#[test]
fn a_sign_in_depends_neither_on_unused_claims_nor_on_the_characters_of_the_secret() {
    let (mut host, provider) = server();
    shoal(&host, &format!("team add {DEVELOPER} --role read"));
    host.operate(
        &provider.command().replace("client-secret", "client~secret"),
        &[],
    );

    let claims = json!({"email": DEVELOPER, "address": [], "updated_at": "yesterday"});
    contains_all(&Visitor::new(&host).sign_in(&provider, &claims), &["#key="]);
}
