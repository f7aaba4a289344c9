use proptest::prelude::*;

use super::*;

#[test]
fn every_option_is_parsed() {
    let text = "Shop.Example.com/api/:8000,strip,h2c, sticky,weight=5,auth=users,allow=10.0.0.0/8,allow=::1,\
                cert=pem,ready=/up?full,body=10m,timeout=2m,drain=0s,idle=10m,share=blog";
    let expected = Route {
        name: "api".to_owned(),
        host: "shop.example.com".to_owned(),
        path: "/api".to_owned(),
        port: 8000,
        https: true,
        strip: true,
        h2c: true,
        sticky: true,
        weight: Some(5),
        redirect: None,
        auth: Some("users".to_owned()),
        allow: vec!["10.0.0.0/8".parse().unwrap(), "::1/128".parse().unwrap()],
        cert: Some("pem".to_owned()),
        ready: Some("/up?full".to_owned()),
        body: Some(10 << 20),
        timeout: Some(Duration::from_mins(2)),
        drain: Some(Duration::ZERO),
        idle: Some(Duration::from_mins(10)),
        share: vec!["blog".to_owned()],
        proxy: ProxyOptions::default(),
    };
    assert_eq!(Route::parse("api", text), Ok(expected));
}

#[test]
fn a_redirect_needs_no_port_and_no_task() {
    let route = Route::parse("", "http://*.a.test/,redirect=https://b.test:8443/new").unwrap();
    assert_eq!(route.url(), "http://*.a.test");
    assert_eq!(TaskRoute::of(&[route]), []);
}

#[test]
fn errors_name_the_invalid_part() {
    for (text, start) in [
        ("", "the host"),
        ("a.test", "the route has no port"),
        ("ftp://a.test:21", "the URL"),
        ("a..test:80", "the host"),
        ("a.*.test:80", "the host"),
        ("*.*:80", "the host"),
        ("*:80,cert=pem", "the host * uses"),
        ("bücher.test:80", "the host"),
        ("a.test/a/../b:80", "the path"),
        ("a.test//:80", "the path"),
        ("a.test/%2f:80", "the path"),
        ("a.test:0", "the port"),
        ("a.test:80/api", "the port"),
        ("a.test:80,stripe", "the option \"stripe\""),
        ("a.test:80,strip=no", "the option \"strip=no\""),
        ("a.test:80,auth=a,auth=b", "the option auth is given twice"),
        ("a.test:80,auth=user:password", "auth \"…\""),
        ("a.test:80,weight=10001", "weight"),
        ("a.test:80,allow=10.0.0.0/33", "allow"),
        ("a.test:80,allow=::ffff:10.0.0.1", "allow"),
        ("a.test:80,ready=/a\r\nb", "ready"),
        ("a.test:80,ready=/a<b", "ready"),
        ("a.test:80,body=99999999999g", "body"),
        ("a.test:80,idle=1s", "idle"),
        ("a.test:80,drain=-1s", "drain"),
        ("a.test,redirect=b.test\r\nx: y", "redirect"),
        ("http://a.test:80,cert=pem", "cert= needs HTTPS"),
    ] {
        let error = Route::parse("", text).unwrap_err().to_string();
        assert!(error.starts_with(start), "{text}: {error}");
    }
}

#[test]
fn a_body_size_may_have_a_fraction_and_any_unit() {
    for (size, bytes) in [
        ("512", 512),
        ("2GiB", 2 << 30),
        ("1.5m", 3 << 19),
        ("1 k", 1024),
        ("1t", 1 << 40),
    ] {
        let text = format!("a.test:80, body={size} ,strip");
        assert_eq!(Route::parse("", &text).unwrap().body, Some(bytes));
    }
}

#[test]
fn proxy_options_are_parsed() {
    let text = r#"*:80,compress,header="Link: <a>; rel=""b"", tls",header=Server:,hsts=2d,hsts-preload,
        allow-http,forward-auth=login:81/a?b=c,forward-auth-header=User,rate=5/m,burst=2"#;
    let headers = [("link", r#"<a>; rel="b", tls"#), ("server", "")];
    let expected = ProxyOptions {
        compress: true,
        headers: headers
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        hsts: Some(172_800),
        hsts_preload: true,
        allow_http: true,
        forward_auth: Some(ForwardAuth {
            service: "login".to_owned(),
            port: 81,
            path: "/a?b=c".to_owned(),
        }),
        forward_auth_headers: vec!["user".to_owned()],
        rate: Some(Rate {
            requests: 5,
            period: Duration::from_mins(1),
        }),
        burst: Some(2),
        ..ProxyOptions::default()
    };

    assert_eq!(Route::parse("", text).unwrap().proxy, expected);
    assert_eq!(expected.hsts_header().unwrap(), "max-age=172800; preload");
}

#[test]
fn invalid_proxy_options_are_explained() {
    for (options, expected) in [
        ("compress=br", "one of"),
        ("header=A", "NAME: VALUE"),
        ("header=A: b\r\nC: d", "printable"),
        ("header=A B: c", "a name"),
        ("header=Content-Length: 1", "does not manage"),
        ("header=Vary: A, B", "quote a header"),
        ("header=\"A: b,auth=users", "closing quote"),
        ("header=\"A: b,auth=users,header=\"C: d\"", "closing quote"),
        ("hsts=-1s", "a duration"),
        ("hsts=99999d", "a duration"),
        ("hsts-preload", "need the option hsts"),
        ("hide-password", "needs the option auth="),
        ("forward-auth=https://login/a", "a service of this swarm"),
        ("forward-auth=192.0.2.1:80", "a service of this swarm"),
        ("forward-auth-page=/in", "need the option forward-auth="),
        ("forward-auth=login,forward-auth-page=in", "a path"),
        ("forward-auth=login,forward-auth-page=/{status}", "a path"),
        ("forward-auth=login,forward-auth-cookie=a;b", "a name"),
        ("forward-auth=login,auth=users", "not both"),
        ("forward-auth-header=User", "needs the option forward-auth="),
        ("rate=10", "such as 10/s"),
        ("rate=0/s", "such as 10/s"),
        ("rate=1/0s", "such as 10/s"),
        ("rate=1/s,rate=2/s", "twice"),
        ("burst=1", "needs the option rate="),
        ("redirect=b.test,tls", "no effect"),
    ] {
        let error = Route::parse("", &format!("a.test:80,{options}")).unwrap_err();
        assert!(error.to_string().contains(expected), "{options}: {error}");
    }
}

#[test]
fn a_route_without_proxy_options_keeps_its_stored_form() {
    let routes = [Route::parse("", "a.test:80").unwrap()];
    let json = serde_json::to_string(&(&routes, TaskRoute::of(&routes))).unwrap();
    assert!(!json.contains("proxy") && !json.contains("tls"), "{json}");
}

#[test]
fn only_route_labels_have_a_name() {
    let labels = [
        "shoal.route",
        "shoal.route.a",
        "shoal.route.",
        "shoal.routes",
    ];
    assert_eq!(
        labels.map(Route::name_in),
        [Some(""), Some("a"), None, None]
    );
}

proptest! {
    #[test]
    fn accepted_routes_are_printable_ascii(text in "[aA*./ü\n]{1,5}(:8)?(,(ready|redirect)=[a/:ü \n]{0,4})?") {
        if let Ok(route) = Route::parse("", &text) {
            let parts = [Some(route.url()), route.ready, route.redirect];
            prop_assert!(parts.iter().flatten().flat_map(|part| part.bytes()).all(|byte| byte.is_ascii_graphic()));
        }
    }
}

#[test]
fn values_may_be_written_as_for_other_proxies() {
    let parse = |options: &str| Route::parse("", &format!("a.test:80,{options}")).unwrap();
    assert_eq!(
        parse("body=0,rate=100/min,hsts=31536000"),
        parse("rate=100/m,hsts")
    );
}
