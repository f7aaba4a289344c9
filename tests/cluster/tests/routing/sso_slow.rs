//! The real oauth2-proxy in the manual's project. `tests/run.sh --full` installs it.

use std::{fs, net::Ipv4Addr, process::Command};

use cluster_tests::{
    Host, Manual, cache,
    line::{contains_all, load_busybox, shoal},
    wait_for,
};

use crate::{
    build::{directory, run},
    routing::commands::wait_ready,
};

const VARIABLES: &str = "ISSUER_URL=http://provider\nCLIENT_ID=app\nCLIENT_SECRET=secret\n\
    COOKIE_SECRET=0123456789abcdef0123456789abcdef\n";

/// Replaces the image, and adds the provider.
const OVERRIDE: &str = "
services:
  login:
    image: busybox:1
    command: /oauth2-proxy --cookie-refresh=1s
    volumes:
      - PROGRAM:/oauth2-proxy:ro
      - /lib64/ld-linux-x86-64.so.2:/lib64/ld-linux-x86-64.so.2:ro
    depends_on: [provider]
  provider:
    image: busybox:1
    command: httpd -f -h /provider
    stop_grace_period: 0s
    volumes: ['FILES:/provider']
    x-routes: ['http://provider.test:80']
";

/// The set-up with a login page, in Traefik's labels.
const LABELS: &str = "
services:
  app:
    x-routes: !reset []
    labels:
      traefik.http.routers.app.rule: Host(`app.example.test`)
      traefik.http.routers.app.tls: 'true'
      traefik.http.routers.app.middlewares: page@docker,login@docker
  login:
    x-routes: !reset []
    expose: [4180]
    labels:
      traefik.http.routers.login.rule: Host(`app.example.test`) && PathPrefix(`/oauth2/`)
      traefik.http.routers.login.tls: 'true'
      traefik.http.middlewares.login.forwardAuth.address: https://app.example.test/oauth2/auth
      traefik.http.middlewares.page.errors.status: 401-403
      traefik.http.middlewares.page.errors.service: login
      traefik.http.middlewares.page.errors.query: /oauth2/sign_in?rd={url}
";

/// Deploys the manual's project, merged with the Compose file `changes`.
fn deploy(host: &Host, changes: &str) {
    load_busybox(host);
    let script = include_str!("sso_provider.sh");
    run(Command::new("bash")
        .args(["-c", script])
        .current_dir(host.dir()))
    .success("create the provider");

    let manual = Manual::read().unwrap();
    let example = manual.page("docs/sso.md").split("```").nth(1).unwrap();
    let example = example
        .trim_start_matches("yaml")
        .replace("example.com", "example.test");
    let program = cache().unwrap().join("oauth2-proxy/bin/oauth2-proxy");
    let local = OVERRIDE
        .replace("PROGRAM", program.to_str().unwrap())
        .replace("FILES", &host.path("provider"));

    let files = [
        (".env", VARIABLES),
        ("1.yaml", &example),
        ("2.yaml", &local),
        ("3.yaml", changes),
    ];
    let root = directory(host, "shop", &files);
    shoal(
        host,
        &format!("deploy -y --no-check -f {root}/1.yaml -f {root}/2.yaml -f {root}/3.yaml"),
    );
    wait_ready(host, 3);
}

fn assert_login_lasts(host: &Host) {
    let (jar, url) = (host.path("cookies"), "https://app.example.test/page");
    let visit = |flags: &str| {
        let arguments = [flags, "-b", &jar, "-c", &jar, url];
        host.network()
            .curl_via(Ipv4Addr::LOCALHOST, &arguments)
            .success(url)
    };
    let tokens = || -> u32 {
        let count = fs::read_to_string(host.path("provider/count")).unwrap();
        count.trim().parse().unwrap()
    };

    let refusal = host
        .network()
        .wait_routed(Ipv4Addr::LOCALHOST, &["-ik", url]);
    contains_all(&refusal, &["location: http://provider.test/"]);
    contains_all(&visit("-kL"), &["path: /page"]);

    // No redirect is followed, so each further token is a renewal.
    for _ in 0..3 {
        let before = tokens();
        let renewed = wait_for(
            "a renewal",
            || visit("-ik"),
            |response| {
                contains_all(response, &["path: /page"]);
                tokens() > before
            },
        );
        contains_all(
            &renewed,
            &[
                "_oauth2_proxy_0=",
                "_oauth2_proxy_1=",
                "cache-control: private",
            ],
        );
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn the_manuals_login_lasts_through_three_renewals() {
    let host = Host::local();
    deploy(&host, "services: {}");
    assert_login_lasts(&host);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_login_with_traefik_labels_lasts_through_three_renewals() {
    let host = Host::local();
    shoal(&host, "router update --traefik-labels");
    deploy(&host, LABELS);
    assert_login_lasts(&host);
}
