use super::*;

const PORT: &str = "services.app.loadbalancer.server.port=80";
const RULE: &str = "routers.app.rule=Host(`a.test`)";

/// Converts labels. The prefix `traefik.http.` may be omitted.
fn convert(lines: &[&str]) -> Result<Vec<Route>> {
    let label = |line: &&str| {
        let (key, value) = line.split_once('=').unwrap();
        let is_whole = key.starts_with("traefik.");
        let prefix = if is_whole { "" } else { "traefik.http." };
        (format!("{prefix}{key}"), value.to_owned())
    };
    routes(&lines.iter().map(label).collect())
}

#[track_caller]
fn assert_routes(lines: &[&str], expected: &[&str]) {
    let mut routes = convert(lines).unwrap();
    for route in &mut routes {
        route.name.clear();
    }
    let expected = expected.iter().map(|text| Route::parse("", text).unwrap());
    assert_eq!(routes, expected.collect::<Vec<_>>());
}

#[test]
fn rules_expand_to_hosts_and_paths() {
    for (rule, expected) in [
        ("Host(`A.test`)", &["http://a.test:80"][..]),
        (
            "host(\"a.test\", `b.test`)",
            &["http://a.test:80", "http://b.test:80"],
        ),
        ("Host(`a.test`) && PathPrefix(`/`)", &["http://a.test:80"]),
        (
            "Host(`a.test`) || PathPrefix(`/x/`) && Host(`b.test`)",
            &["http://a.test:80", "http://b.test/x:80"],
        ),
        (
            " Host(`a.test`)&&( PathPrefix(`/x`) || PathPrefix(`/y`) ) ",
            &["http://a.test/x:80", "http://a.test/y:80"],
        ),
    ] {
        assert_routes(&[PORT, &format!("routers.app.rule={rule}")], expected);
    }
}

#[test]
fn each_way_to_ask_for_tls_gives_an_https_route() {
    for tls in [
        "tls=true",
        "tls.certResolver=le",
        "entryPoints=web,websecure",
        "tls.domains[0].main=a.test",
    ] {
        assert_routes(&[PORT, RULE, &format!("routers.app.{tls}")], &["a.test:80"]);
    }
}

#[test]
fn a_plain_router_beside_an_https_router_adds_no_route() {
    let secure = [
        "traefik.enable=true",
        "traefik.docker.network=public",
        PORT,
        RULE,
        "routers.app.tls=true",
    ];
    // The middleware is defined on another service.
    let twin = [
        "routers.a.rule=Host(`a.test`)",
        "routers.a.middlewares=https-redirect",
    ];
    let catch_all = [
        "routers.a.rule=HostRegexp(`.+`)",
        "routers.a.middlewares=up@swarm",
        "middlewares.up.redirectscheme.scheme=https",
        "middlewares.up.redirectscheme.permanent=true",
    ];
    for plain in [&twin[..], &catch_all] {
        assert_routes(&[&secure[..], plain].concat(), &["a.test:80"]);
    }
}

#[test]
fn services_and_middlewares_become_options() {
    let labels = [
        PORT,
        RULE,
        "routers.app.service=app",
        "routers.api.rule=Host(`a.test`) && PathPrefix(`/api`, `/v1`)",
        "routers.api.service=API",
        "routers.api.middlewares=office, strip@docker",
        "services.API.loadBalancer.server.port=9000",
        "services.API.loadBalancer.server.scheme=h2c",
        "services.API.loadBalancer.sticky.cookie=true",
        "middlewares.strip.stripprefix.prefixes=/other,/api",
        "middlewares.office.ipallowlist.sourcerange=10.0.0.0/8, ::1",
    ];
    let expected = [
        "http://a.test/api:9000,h2c,sticky,allow=10.0.0.0/8,allow=::1,strip",
        "http://a.test/v1:9000,h2c,sticky,allow=10.0.0.0/8,allow=::1",
        "http://a.test:80",
    ];
    assert_routes(&labels, &expected);
}

#[test]
fn a_disabled_service_has_no_routes() {
    assert_routes(
        &["traefik.enable=false", PORT, RULE, "traefik.tcp.x=y"],
        &[],
    );
    assert_routes(&["traefik.enable=true"], &[]);
}

#[test]
fn a_label_that_is_not_implemented_is_refused_by_name() {
    for label in [
        "middlewares.m.basicauth.users=ann:secret",
        "middlewares.m.forwardauth.address=http://ann:secret@login",
        "middlewares.m.forwardauth.authresponseheaders=User",
        "middlewares.m.headers.customrequestheaders.a=b",
        "middlewares.m.ratelimit.average=many",
        "middlewares.m.errors.status=500-599",
        "traefik.port=0",
        "middlewares.m.compress.encodings=br",
        "middlewares.m.redirectscheme.scheme=http",
        "middlewares.m.ipallowlist.ipstrategy.depth=1",
        "middlewares.m.ipallowlist.sourcerange=",
        "routers.app.middlewares=login@file",
        "routers.app.entrypoints=internal",
        "routers.app.tls.options=mutual",
        "routers.app.tls=yes",
        "routers.app.priority=1",
        "routers.app.service=api@internal",
        "services.app.loadbalancer.server.scheme=ftp",
        "services.app.loadbalancer.server.port=0",
        "services.app.loadbalancer.passhostheader=false",
        "services.app.loadbalancer.healthcheck.path=/",
        "traefik.tcp.routers.db.rule=HostSNI(`*`)",
        "traefik.frontend.rule=Host:a.test",
        "traefik.=",
    ] {
        let error = convert(&[PORT, RULE, label]).unwrap_err();
        let key = label.split_once('=').unwrap().0;
        assert!(error.field().ends_with(key), "{label}: {error}");
        assert!(!error.to_string().contains(":secret"), "{error}");
    }
}

#[test]
fn a_rule_that_is_not_implemented_is_refused() {
    let deep = format!("{}Host(`a.test`)", "(".repeat(1000));
    let wide = format!("Host({0}) && PathPrefix({0})", ["`/a`"; 11].join(","));
    let wide = wide.replacen("`/a`", "`a`", 11);
    for (rule, expected) in [
        ("Host(`a.test`) && Path(`/x`)", "Path is not supported"),
        (
            "Host(`a.test`) && !PathPrefix(`/admin`)",
            "! is not supported",
        ),
        ("Host(`a.test`) || PathPrefix(`/x`)", "needs a Host"),
        ("Host(`a.test`) && Host(`b.test`)", "one Host"),
        ("Host(`a.test:1,share=other`)", "a plain host name"),
        ("Host(`a b`)", "the host"),
        ("Host(a.test)", "backticks"),
        ("Host(`a.test`", "expected )"),
        ("Host(`a.test`) Host(`b.test`)", "expected && or ||"),
        ("HostRegexp(`.+.a.test`)", "HostRegexp other than"),
        ("", "a matcher"),
        (deep.as_str(), "at most"),
        (wide.as_str(), "at most"),
    ] {
        let error = convert(&[PORT, &format!("routers.app.rule={rule}")]).unwrap_err();
        assert!(error.to_string().contains(expected), "{rule}: {error}");
    }
}

#[test]
fn incomplete_or_inexact_configurations_are_refused() {
    let used = "routers.app.middlewares=m,n";
    let allow = "middlewares.n.ipallowlist.sourcerange=::1";
    for (labels, expected) in [
        (&[RULE][..], "has no port"),
        (&[PORT], "the label is missing"),
        (
            &[PORT, RULE, "services.b.loadbalancer.server.port=1"],
            "several services",
        ),
        (
            &[
                PORT,
                RULE,
                used,
                allow,
                "middlewares.m.stripprefix.prefixes=/x",
            ],
            "only the PathPrefix",
        ),
        (
            &[
                PORT,
                RULE,
                used,
                allow,
                "middlewares.m.ipallowlist.sourcerange=::2",
            ],
            "once",
        ),
        (
            &[
                PORT,
                RULE,
                used,
                allow,
                "middlewares.m.redirectscheme.scheme=https",
            ],
            "only redirects",
        ),
        (
            &[PORT, RULE, allow, "middlewares.n.stripprefix.prefixes=/x"],
            "one type",
        ),
    ] {
        let error = convert(labels).unwrap_err();
        assert!(error.to_string().contains(expected), "{labels:?}: {error}");
    }
}

#[test]
fn proxy_middlewares_become_options() {
    let labels = [
        PORT,
        "services.app.loadbalancer.server.scheme=https",
        "routers.app.rule=HostRegexp(`{any:.+}`)",
        "routers.app.priority=1",
        "routers.app.middlewares=zip,safe,login,slow",
        "middlewares.zip.compress=true",
        "middlewares.safe.headers.frameDeny=true",
        "middlewares.safe.headers.customFrameOptionsValue=SAMEORIGIN",
        "middlewares.safe.headers.customResponseHeaders.Vary=A, B",
        "middlewares.safe.headers.stsSeconds=60",
        "middlewares.safe.headers.stsIncludeSubdomains=true",
        "middlewares.login.forwardAuth.address=http://login:81/verify",
        "middlewares.login.forwardAuth.trustForwardHeader=true",
        "middlewares.login.forwardAuth.authResponseHeaders=User, Groups",
        "middlewares.slow.rateLimit.average=6",
        "middlewares.slow.rateLimit.period=60",
    ];
    let expected = "http://*:80,tls,compress,header=X-Frame-Options: SAMEORIGIN,\
        header=\"Vary: A, B\",hsts=1m,hsts-subdomains,forward-auth=login:81/verify,\
        forward-auth-header=User,forward-auth-header=Groups,rate=6/m,burst=1";
    assert_routes(&labels, &[expected]);
}

#[test]
fn a_login_can_have_a_page_and_cookies() {
    let labels = [
        "routers.app.tls=true",
        RULE,
        "traefik.port=81",
        "routers.app.middlewares=page,login,safe",
        "middlewares.safe.headers.sslRedirect=true",
        "middlewares.safe.headers.sslHost=a.test",
        "middlewares.page.errors.status=401-403",
        "middlewares.page.errors.service=login",
        "middlewares.page.errors.query=/in?rd={url}",
        "middlewares.page.errors.statusRewrites.401=302",
        "middlewares.login.forwardAuth.address=http://login/auth",
        "middlewares.login.forwardAuth.maxResponseBodySize=8192",
        "middlewares.login.forwardAuth.addAuthCookiesToResponse=S_0, S_1",
    ];
    let expected = "a.test:81,forward-auth=login/auth,forward-auth-page=/in?rd={url},\
        forward-auth-cookie=S_0,forward-auth-cookie=S_1";
    assert_routes(&labels, &[expected]);

    let plain = convert(&labels[1..]).unwrap_err();
    assert!(plain.field().ends_with("sslRedirect"), "{plain}");
}
