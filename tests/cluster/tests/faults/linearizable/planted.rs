//! The checker catches real misbehaviour. Each test first runs without it.

use std::{
    collections::HashMap,
    io::{Read as _, Write as _},
    os::unix::net::{UnixListener, UnixStream},
    path::PathBuf,
    thread,
    time::Duration,
};

use cluster_tests::{Cluster, DEADLINE, Host};

use super::{api, clients::Clients, schedule::on_all, sockets};

/// Starts a proxy that answers every second read of an object from its cache. Returns its socket.
fn start_caching_proxy(host: &Host) -> PathBuf {
    let (daemon, socket) = (api::socket(host), host.path("proxy.sock"));
    let listener = UnixListener::bind(&socket).unwrap();

    thread::spawn(move || {
        let mut cache: HashMap<Vec<u8>, String> = HashMap::new();
        for mut client in listener.incoming().map(Result::unwrap) {
            // A client sends its whole request in one small write.
            let mut request = vec![0; 4096];
            let length = client.read(&mut request).unwrap();
            request.truncate(length);

            let response = cache.remove(&request).unwrap_or_else(|| {
                let stream = UnixStream::connect(&daemon).unwrap();
                let response = api::exchange(stream, &request, DEADLINE).unwrap();
                if request.starts_with(b"GET ") {
                    cache.insert(request, response.clone());
                }
                response
            });
            // The client may have timed out.
            let _ = client.write_all(response.as_bytes());
        }
    });
    socket.into()
}

#[test]
fn the_checker_catches_a_stale_read() {
    let host = Host::local();
    let violations = |prefix, socket| {
        let clients = Clients::start(prefix, &[socket], 1);
        clients.wait_for_writes(15);
        clients.finish().violations()
    };

    assert_eq!(violations("direct", api::socket(&host)), [""; 0]);
    assert_ne!(violations("cached", start_caching_proxy(&host)), [""; 0]);
}

#[test]
fn the_checker_catches_a_write_that_is_acknowledged_before_it_is_flushed() {
    let mut cluster = Cluster::with_hosts(3, |_, host| {
        host.with_short_log()
            .with_volatile_disk(1)?
            .with_slow_disk()
    });
    cluster.form(3);
    let mut violations = |prefix, prepare: fn(&Host)| {
        cluster.hosts().iter().for_each(prepare);
        let clients = Clients::start(prefix, &sockets(&cluster), 1);
        clients.wait_for_writes(15);

        on_all(&mut cluster, Host::cut_power);
        on_all(&mut cluster, |host| {
            host.set_flush_time(Duration::ZERO);
            host.boot();
        });
        clients.finish().violations()
    };

    assert_eq!(violations("flushed", |_| {}), [""; 0]);
    assert_ne!(violations("unflushed", Host::skip_flushes), [""; 0]);
}
