//! A client or a daemon of a release before 0.7.0 is refused, with the way to upgrade. Both are
//! recognised by a header. The manager's unit tests cover older nodes.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    os::unix::net::UnixListener,
    thread,
};

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
};

#[test]
fn a_client_of_an_older_release_is_refused() {
    let host = Host::local();
    let create = |release: &str| {
        let mut curl = host.in_network("curl");
        curl.args(["-sS", "--unix-socket", &host.path("shoal.sock")])
            .args(["--user-agent", &format!("shoal-cli/{release}")])
            .args(["--header", "Content-Type: application/json", "--data"])
            .arg(format!(r#"{{"Name": "by-{release}", "Data": "eA=="}}"#))
            .arg("http://shoal/v1.51/configs/create");
        String::from_utf8(curl.output().unwrap().stdout).unwrap()
    };

    let advice = concat!("install Shoal ", env!("CARGO_PKG_VERSION"));
    contains_all(&create("0.6.0"), &["older than release 0.7.0", advice]);
    create("0.7.0");
    assert_eq!(shoal(&host, "config ls --format {{.Name}}"), "by-0.7.0\n");
}

#[test]
fn a_daemon_of_an_older_release_is_refused() {
    const RESPONSE: &str = "HTTP/1.1 200 OK\r\nServer: Docker/29.7.2+shoal-0-6-0 (linux)\r\n\
        Connection: close\r\nContent-Length: 2\r\n\r\n[]";

    let host = Host::new().unwrap();
    let listener = UnixListener::bind(host.path("shoal.sock")).unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let mut head = BufReader::new(&client).lines().map_while(Result::ok);
            if head.any(|line| line.is_empty()) {
                client.write_all(RESPONSE.as_bytes()).unwrap();
            }
        }
    });

    refused(&try_shoal(&host, "ps"), "upgrade all nodes to 0.7.0");
}
