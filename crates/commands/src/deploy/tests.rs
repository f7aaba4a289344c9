use std::io;

use serde_json::json;
use shoal_api_types::wire::{Route, RouterNode};
use shoal_project::run::probe::Answer;

use super::urls;
use crate::json::typed;

#[test]
fn each_problem_of_a_url_has_a_next_step() {
    let route: Route = typed(json!({"Host": "shop.example.com", "Service": "s_web"}));
    let nodes: Vec<RouterNode> = typed(json!([{"Hostname": "node1", "Addr": "192.0.2.1"}]));
    let failed = |kind: io::ErrorKind| Answer::NoConnection(kind.into());
    let problems = |answers: Vec<(&str, Answer)>| {
        let answers = answers.into_iter();
        let answers: Vec<_> = answers
            .map(|(at, answer)| (at.parse().unwrap(), answer))
            .collect();
        urls::problems(&route, &nodes, &answers).concat()
    };
    for (answers, expected) in [
        (vec![], "Create DNS records"),
        (
            vec![("192.0.2.9:443", Answer::OtherServer(200))],
            "not from a router of this cluster. Point the DNS",
        ),
        (
            vec![("192.0.2.9:443", Answer::RedirectLoop)],
            "--trusted-proxy",
        ),
        (vec![("192.0.2.9:443", Answer::NoRoute)], "Host header"),
        (vec![("192.0.2.1:443", Answer::ExpectsTls)], "option tls"),
        (vec![("192.0.2.1:443", Answer::Status(500))], "ready=PATH"),
        (
            vec![("192.0.2.1:443", failed(io::ErrorKind::TimedOut))],
            "port 443 of node1 (192.0.2.1): timed out. Open 443/tcp",
        ),
        (
            vec![("192.0.2.9:443", failed(io::ErrorKind::ConnectionRefused))],
            "point the DNS records of shop.example.com to the public addresses of the nodes (in the cluster: 192.0.2.1)",
        ),
        (
            vec![("192.0.2.1:443", Answer::Status(502))],
            "502. See shoal service logs s_web",
        ),
    ] {
        let text = problems(answers);
        assert!(text.contains(expected), "{text}");
    }
    let without_ipv6 = vec![
        ("192.0.2.1:443", Answer::Status(401)),
        (
            "[2001:db8::1]:443",
            failed(io::ErrorKind::NetworkUnreachable),
        ),
    ];
    assert_eq!(problems(without_ipv6), "");
    assert_eq!(problems(vec![("192.0.2.9:443", Answer::Login)]), "");
}

#[test]
fn the_url_check_skips_only_routes_for_loopback_clients() {
    for (options, skipped) in [
        ("", 0),
        (",allow=127.0.0.1", 1),
        (",allow=::1,allow=192.0.2.1", 0),
    ] {
        let labels = [("shoal.route".to_owned(), format!("a.test:80{options}"))];
        assert_eq!(
            urls::private_urls(&labels.into()).len(),
            skipped,
            "{options}"
        );
    }
}
