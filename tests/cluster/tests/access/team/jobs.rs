//! The page's jobs, and the roles that may run them.

use std::collections::BTreeSet;

use cluster_tests::{
    GitServer, Host, Webhook,
    line::{contains_all, load_busybox, shoal, try_shoal},
    wait_for,
};

use super::fixture::{Provider, Visitor, between, server};

const JOBS: &str = include_str!("../../../../../crates/web/src/job.rs");
const ROLES: [&str; 4] = ["discover", "read", "deploy", "admin"];
const FAST: &str =
    "image: shoal/hello, stop_grace_period: 0s, deploy: {update_config: {monitor: 1ms}}";

/// The lowest role of each action, and its form. `@` stands for a project. The order works for one.
const ACTIONS: [(&str, &str); 28] = [
    ("deploy", "deploy-commit&target=@"),
    ("deploy", "deploy-images&target=@"),
    ("deploy", "decide&target=@&item=0000000"),
    ("deploy", "set-variable&target=@&item=KEY&value=hunter2"),
    ("deploy", "unset-variable&target=@&item=KEY"),
    ("deploy", "maintenance-on&target=@&message=<script>"),
    ("deploy", "maintenance-off&target=@"),
    ("deploy", "scale-service&target=@&item=@_web&replicas=2"),
    ("deploy", "cancel&target=@"),
    ("deploy", "stop&target=@"),
    ("deploy", "start&target=@"),
    ("deploy", "roll-back&target=@&item=1"),
    ("admin", "backup&target=@"),
    ("admin", "restore-point&target=@&point=0&accept=on"),
    ("deploy", "restart&target=@_web"),
    ("deploy", "rollback&target=@_web"),
    ("deploy", "scale&target=@_web&replicas=1"),
    ("deploy", "run&target=@_web"),
    ("deploy", "remove&target=@"),
    ("admin", "create&target=@&source=GIT"),
    ("admin", "add-alert&target=@&url=HOOK/hunter2"),
    ("admin", "test-alert&target=@"),
    ("admin", "remove-alert&target=@"),
    ("admin", "add-member&target=group:<script>@&role=read"),
    ("admin", "remove-member&target=group:<script>@"),
    ("admin", "drain&target=NODE"),
    ("admin", "activate&target=NODE"),
    ("discover", "cli"),
];

/// The answers with which a permitted action finds nothing to act on in this cluster.
const IDLE: [&str; 6] = [
    "No deployment is changing",
    "no longer waits",
    "Backups are off",
    "restore point",
    "not a job",
    "no schedule",
];

/// Returns everything that an action could change.
fn snapshot(host: &Host) -> String {
    let services = host.api("GET", "/services", None);
    let specs = services
        .as_array()
        .unwrap()
        .iter()
        .map(|own| own["Spec"].to_string());
    let lists = [
        "/swarm/variables?stack=shop",
        "/swarm/variables?stack=other",
    ]
    .map(|path| host.api("GET", path, None).to_string());
    let names = [
        "team ls -q",
        "alert ls -q",
        "node ls --format {{.Availability}}",
    ]
    .map(|line| shoal(host, line));
    specs
        .chain(lists)
        .chain(names)
        .chain([host.api("GET", "/swarm/overview", None)["Maintenance"].to_string()])
        .collect()
}

#[test]
fn each_role_can_run_exactly_its_actions_on_exactly_its_projects() {
    let names: BTreeSet<_> = ACTIONS
        .iter()
        .map(|(_, form)| form.split('&').next().unwrap())
        .collect();
    for line in between(JOBS, "\njobs! {\n", '}').lines() {
        assert!(
            names.contains(between(line, "\"", '"')),
            "add a form for {line}"
        );
    }

    let (host, provider) = server();
    let (git, hook) = (
        GitServer::start(host.network(), "127.0.0.1"),
        Webhook::start(host.network()).unwrap(),
    );
    git.write("compose.yaml", &format!("services: {{web: {{{FAST}, x-routes: ['http://${{COMPOSE_PROJECT_NAME}}.localhost:80']}}}}"));
    git.push("<script>");
    for project in ["shop", "other"] {
        git.follow(&host, project, "", &[]).success(project);
    }
    shoal(&host, "ci enable --no-token");
    let node = shoal(&host, "node ls -q");
    let form = |text: &str, project| {
        format!("action={text}")
            .replace('@', project)
            .replace("GIT", git.url())
            .replace("HOOK", &format!("http://127.0.0.1:{}", hook.port()))
            .replace("NODE", node.trim())
    };

    for (rank, role) in ROLES.into_iter().enumerate() {
        let limit = if role == "admin" {
            ""
        } else {
            "--project shop --project blog"
        };
        shoal(
            &host,
            format!("team add {role}@example.com --role {role} {limit}").trim(),
        );
        let visitor = Visitor::new(&host).signed_in(&provider, &format!("{role}@example.com"));
        let is_permitted = |lowest: &str| ROLES[..=rank].contains(&lowest);

        let before = snapshot(&host);
        for (lowest, text) in ACTIONS.iter().filter(|_| role != "admin") {
            for project in ["shop", "other"] {
                if is_permitted(lowest) && (project == "shop" || !text.contains('@')) {
                    continue;
                }
                let reply = visitor.post("action", &form(text, project));
                assert!(
                    reply.starts_with("HTTP/2 403") || reply.contains("access denied"),
                    "{role} {project} {text}: {reply}"
                );
            }
        }
        assert_eq!(snapshot(&host), before, "{role}");
        for view in [
            "",
            "projects",
            "services",
            "routes",
            "events",
            "team",
            "alerts",
            "project?name=other",
        ] {
            let page = visitor.view(view);
            assert!(
                page.contains("<h1")
                    && !page.contains("<script")
                    && !page.contains("client-secret"),
                "{page}"
            );
            assert!(
                role == "admin" || !(page.contains("other_web") || page.contains(">other<")),
                "{role}: {page}"
            );
        }

        for (_, text) in ACTIONS.iter().filter(|(lowest, _)| is_permitted(lowest)) {
            let form = form(text, if role == "admin" { "other" } else { "shop" });
            let mut reply = visitor.post("action", &form);
            if reply.contains("Deploy key") {
                git.authorize(between(&reply, "<code>", '<'));
                reply = visitor.post("action", &form);
            }
            if reply.contains("name=\"plan\"") {
                reply += &visitor.confirm(&form, &reply);
                assert!(reply.contains(">Done.<"), "{role} {form}: {reply}");
            }
            assert!(
                reply.starts_with("HTTP/2 20") || IDLE.iter().any(|own| reply.contains(own)),
                "{role} {form}: {reply}"
            );
            assert!(
                !reply.contains("hunter2") && !reply.contains("<script"),
                "{reply}"
            );
        }
    }
}

#[test]
fn a_project_goes_from_git_to_deletion_only_with_the_right_answers() {
    let (host, provider) = server();
    shoal(&host, "team add admin@example.com --role admin");
    shoal(
        &host,
        "team add dev@example.com --role deploy --project shop",
    );
    let [admin, developer] = ["admin", "dev"]
        .map(|name| Visitor::new(&host).signed_in(&provider, &format!("{name}@example.com")));
    let git = GitServer::start(host.network(), "127.0.0.1");

    let file = format!(
        "services:\n  web: {{{FAST}, x-routes: ['${{DOMAIN}}:80'], ports: ['8080:80'], env_file: web.env}}\n  db: {{{FAST}, environment: {{PASSWORD: '${{PASSWORD:?}}', MODE: '${{MODE:-a}}'}}, volumes: ['data:/data']}}\nvolumes: {{data: {{}}}}"
    );
    git.write("compose.yaml", &file);
    git.push("Start");

    let mut form = format!("action=create&target=shop&source={}", git.url());
    git.authorize(between(&admin.post("action", &form), "<code>", '<'));
    let questions = admin.post("action", &form);
    contains_all(
        &questions,
        &[
            "\"plain:DOMAIN\"",
            "\"hidden:PASSWORD\"",
            "\"file:web.env\"",
        ],
    );
    assert!(!questions.contains(":MODE\""), "{questions}");
    contains_all(
        &admin.post("action", &format!("{form}&file:web.env=A%3D$PATH")),
        &["is not set"],
    );
    form += "&plain:DOMAIN=shop.localhost&hidden:PASSWORD=hunter2&file:web.env=KEY%3Dhunter3";
    contains_all(&admin.post("action", &form), &["\"allow:port=8080"]);
    let shown =
        admin.perform(&format!("{form}&allow:port%3D8080=on")) + &admin.view("project?name=shop");
    contains_all(
        &shown,
        &[
            "https://shop.localhost  1/1 ready, certificate valid",
            "admin@example.com (token follow:shop)",
        ],
    );
    assert!(!shown.contains("hunter"), "{shown}");
    let environment = |service| {
        std::fs::read_to_string(format!(
            "/proc/{}/environ",
            host.wait_running(service, 1)[0]
        ))
        .unwrap()
    };
    for (service, own, other) in [
        ("shop_web", "KEY=hunter3", "hunter2"),
        ("shop_db", "PASSWORD=hunter2", "hunter3"),
    ] {
        assert!(environment(service).contains(own) && !environment(service).contains(other));
    }
    contains_all(
        &admin.view("projects?q=https://shop.localhost/"),
        &[">shop<"],
    );
    contains_all(&admin.view(""), &["Backups are off", "Recent deployments"]);

    // A change has its own login, so that signing out ends the browser's at once.
    let form = "action=set-variable&target=shop&item=MODE&value=b";
    let reply = developer.post("action", form);
    developer.post(
        "action",
        &format!(
            "{form}&plan={}",
            between(&reply, "name=\"plan\" value=\"", '"')
        ),
    );
    developer.post("sign-out", "");
    wait_for(
        "the change",
        || shoal(&host, "token ls"),
        |list| !list.contains("dev@"),
    );
    contains_all(&environment("shop_db"), &["MODE=b"]);
    let developer = developer.signed_in(&provider, "dev@example.com");

    admin.perform("action=set-variable&target=shop&item=MODE&value=c&stage=on");
    contains_all(&admin.view("project?name=shop"), &["pending until"]);
    admin.perform("action=deploy-commit&target=shop");
    contains_all(&environment("shop_db"), &["MODE=c"]);
    assert!(!admin.view("project?name=shop").contains("pending until"));

    // The developer may not publish the port, and so may not decide for the repository.
    std::fs::write(
        format!(
            "/proc/{}/root/data/rows",
            host.wait_running("shop_db", 1)[0]
        ),
        "1",
    )
    .unwrap();
    git.write("compose.yaml", &file.replace("data:", "other:"));
    let revision = &git.push("Use another volume")[..7];
    try_shoal(&host, "project -p shop sync").refusal("sync");
    let form = format!("action=decide&target=shop&item={revision}&accept-0=on");
    contains_all(
        &developer.confirm(&form, &developer.post("action", &form)),
        &["requires the admin role"],
    );

    for (form, answer, objection) in [
        (
            "action=deploy-commit&target=shop",
            "accept-0=on",
            "Accept each hazard",
        ),
        (
            "action=remove&target=shop&volumes=on",
            "confirm=shop",
            "type the project",
        ),
    ] {
        let (before, reply) = (snapshot(&host), admin.post("action", form));
        let plan = between(&reply, "name=\"plan\" value=\"", '"');
        contains_all(
            &admin.post("action", &format!("{form}&plan={plan}")),
            &[objection],
        );
        contains_all(
            &admin.post("action", &format!("{form}&{answer}&plan=0")),
            &["no longer the one"],
        );
        assert_eq!(snapshot(&host), before);

        contains_all(
            &admin.confirm(&format!("{form}&{answer}"), &reply),
            &[">Done.<"],
        );
        assert_ne!(snapshot(&host), before);
    }
    assert_eq!(shoal(&host, "volume ls -q").trim(), "");
}

#[test]
fn a_new_project_does_not_replace_the_variables_of_kept_volumes() {
    let (host, provider) = server();
    shoal(&host, "team add admin@example.com --role admin");
    let admin = Visitor::new(&host).signed_in(&provider, "admin@example.com");
    let git = GitServer::start(host.network(), "127.0.0.1");
    git.write("compose.yaml", &format!("services: {{db: {{{FAST}, environment: {{KEY: $KEY}}, volumes: ['data:/data']}}}}\nvolumes: {{data: {{}}}}"));
    git.push("Start");

    let form = format!("action=create&target=shop&source={}&hidden:KEY=", git.url());
    git.authorize(between(
        &admin.post("action", &format!("{form}typo")),
        "<code>",
        '<',
    ));
    admin.perform(&format!("{form}first"));
    admin.perform("action=remove&target=shop");

    let before = snapshot(&host);
    contains_all(
        &admin.post("action", &form),
        &["volumes of a removed project", "\"reuse\""],
    );
    contains_all(
        &admin.post("action", &format!("{form}second&reuse=on")),
        &["volumes of a removed project"],
    );
    assert_eq!(snapshot(&host), before);
}

#[test]
fn a_new_project_gets_exactly_the_values_in_its_form() {
    let (host, provider) = server();
    shoal(&host, "team add admin@example.com --role admin");
    let admin = Visitor::new(&host).signed_in(&provider, "admin@example.com");
    let git = GitServer::start(host.network(), "127.0.0.1");
    git.write(
        "compose.yaml",
        &format!("services: {{web: {{{FAST}, env_file: .env, environment: {{MAIL: $MAIL}}}}}}"),
    );
    git.push("Start");

    let form = format!("action=create&target=shop&source={}", git.url());
    git.authorize(between(&admin.post("action", &form), "<code>", '<'));
    let draft = format!("{form}&hidden:MAIL=&file:.env=A%3D1%0ADEBUG%3Dtrue");
    contains_all(&admin.post("action", &draft), &["answers above: MAIL"]);
    // A reopened form lacks the file, whose earlier content must not be used unseen.
    contains_all(&admin.post("action", &form), &["stored variables A, DEBUG"]);
    admin.perform(&format!(
        "{form}&hidden:MAIL=&empty:MAIL=on&file:.env=A%3D1"
    ));

    let pid = host.wait_running("shop_web", 1)[0];
    let environment = std::fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    contains_all(&environment, &["A=1\0", "MAIL=\0"]);
    assert!(!environment.contains("DEBUG"), "{environment}");
}

#[test]
fn a_new_project_asks_for_hidden_values_wherever_they_can_stay_hidden() {
    let (host, provider) = server();
    shoal(&host, "team add admin@example.com --role admin");
    let admin = Visitor::new(&host).signed_in(&provider, "admin@example.com");
    let git = GitServer::start(host.network(), "127.0.0.1");
    let file = format!(
        "x-app: &app {{{FAST}, hostname: $NAME, environment: {{URL: 'db://app:${{KEY}}@db'}}}}
services: {{web: {{<<: *app, secrets: [token]}}}}
secrets: {{token: {{environment: TOKEN}}}}"
    );
    git.write("compose.yaml", &file);
    git.push("Start");

    let form = format!("action=create&target=shop&source={}", git.url());
    git.authorize(between(&admin.post("action", &form), "<code>", '<'));
    contains_all(
        &admin.post("action", &form),
        &["\"plain:NAME\"", "\"hidden:KEY\"", "\"hidden:TOKEN\""],
    );

    admin.perform(&format!(
        "{form}&plain:NAME=web&hidden:KEY=hunter2&hidden:TOKEN=hunter3"
    ));
    assert!(!shoal(&host, "project -p shop env ls").contains("hunter"));
    let pid = host.wait_running("shop_web", 1)[0];
    let read = |path: &str| std::fs::read_to_string(format!("/proc/{pid}/{path}")).unwrap();
    contains_all(&read("environ"), &["URL=db://app:hunter2@db"]);
    assert_eq!(read("root/run/secrets/token"), "hunter3");
}

#[test]
fn a_second_database_server_needs_consent() {
    let (mut host, provider) = server();
    shoal(&host, "team add admin@example.com --role admin");
    shoal(&host, "tag shoal/hello localhost/redis");
    let database = FAST.replace("shoal/hello", "localhost/redis, pull_policy: never");
    let file = format!(
        "services: {{db: {{{database}, volumes: ['data:/data']}}}}\nvolumes: {{data: {{}}}}"
    );
    host.operate(
        "echo \"$FILE\" >compose.yaml; shoal deploy -yq -p shop",
        &[("FILE", &file)],
    );
    let admin = Visitor::new(&host).signed_in(&provider, "admin@example.com");

    contains_all(&admin.view("service?name=shop_db"), &["job=scale-service"]);
    contains_all(
        &admin.post(
            "action",
            "action=scale-service&target=shop&item=shop_db&replicas=2",
        ),
        &["--accept", "writers:shop_data"],
    );
}

/// Returns an administrator, and a repository that the project `shop` follows.
fn following(host: &Host, provider: &Provider, file: &str) -> (Visitor, GitServer) {
    shoal(host, "team add admin@example.com --role admin");
    let admin = Visitor::new(host).signed_in(provider, "admin@example.com");
    let git = GitServer::start(host.network(), "127.0.0.1");
    git.write("compose.yaml", file);
    git.push("Start");
    git.follow(host, "shop", "", &["--allow", "image=busybox"])
        .success("follow");
    (admin, git)
}

const SITE: &str = "
services:
  web:
    image: busybox:1
    command: sh -c 'test -z \"$$BROKEN\" && test ! -e /data/newer && PAGE && exec httpd -f -p 80 -h /tmp'
    restart: always
    stop_grace_period: 0s
    volumes: ['data:/data']
    x-routes: ['http://shop.localhost:80']
    deploy: {update_config: {monitor: 300ms}}
volumes: {data: {}}
";

#[test]
fn an_administrator_deploys_a_commit_that_drops_a_page_or_needs_an_exception() {
    let (host, provider) = server();
    load_busybox(&host);
    let first = SITE.replace("PAGE", "touch /tmp/index.html");
    let (admin, git) = following(&host, &provider, &first);

    git.write("compose.yaml", &SITE.replace("PAGE", "true"));
    let revision = &git.push("Drop the page")[..7];
    try_shoal(&host, "project -p shop sync").refusal("sync");
    let form = format!("action=decide&target=shop&item={revision}");
    let again = admin.post("action", &form);
    assert!(
        !again.contains("accept-0") && !again.contains("failed"),
        "{again}"
    );
    contains_all(
        &admin.view(&format!("change?job=decide&name=shop&item={revision}")),
        &["This is intended: shop_web"],
    );
    let form = format!("{form}&intended=on&accept-0=on");
    contains_all(
        &admin.confirm(&form, &admin.post("action", &form)),
        &["(Drop the page): deployed"],
    );

    git.write(
        "compose.yaml",
        &first.replace("restart:", "ports: ['8099:80']\n    restart:"),
    );
    git.push("Publish a port");
    let form = "action=deploy-commit&target=shop";
    contains_all(&admin.post("action", form), &["\"allow:port=8099"]);
    admin.perform(&format!("{form}&allow:port%3D8099=on"));
    contains_all(&shoal(&host, "service ls"), &["8099"]);
}

#[test]
fn the_page_shows_what_has_become_of_a_rollback_a_variable_and_a_removal() {
    let (host, provider) = server();
    load_busybox(&host);
    let first = SITE.replace("PAGE", "touch /tmp/index.html");
    let (admin, git) = following(&host, &provider, &first);
    git.write("compose.yaml", &first.replace("test ! -e", "touch"));
    git.push("Convert the data");
    shoal(&host, "project -p shop sync");
    let failure = |form: &str| {
        let result = admin.confirm(form, &admin.post("action", form));
        contains_all(&result, &["The deployment failed", "and try again"]);
    };

    failure("action=set-variable&target=shop&item=BROKEN&value=yes");
    let page = || admin.view("project?name=shop");
    wait_for("a healthy project", page, |page| {
        page.contains("Healthy") && !page.contains("Degraded")
    });

    failure("action=roll-back&target=shop&item=1");
    contains_all(
        &page(),
        &["Roll back the project", "someone has started a rollback"],
    );

    admin.perform("action=remove&target=shop");
    contains_all(&admin.view("projects"), &[">shop<", "Not deployed"]);
    admin.perform("action=remove&target=shop&volumes=on&confirm=shop");
    assert_eq!(shoal(&host, "volume ls -q").trim(), "");
    wait_for(
        "the list",
        || admin.view("projects"),
        |page| !page.contains(">shop<"),
    );
}
