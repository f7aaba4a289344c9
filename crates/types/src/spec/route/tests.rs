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
        ("*:80", "the host"),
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
