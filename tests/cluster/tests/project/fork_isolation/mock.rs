//! Servers outside the fork, for both IP versions.

use std::{
    fs::File,
    io::{Read, Write},
    net::{TcpListener, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use cluster_tests::{DEADLINE, Network};
use nix::sched::{CloneFlags, setns};

/// Answers HTTP on port 2525 and DNS on port 53, until it is dropped.
pub(crate) struct Mock {
    has_heard_fork: Arc<AtomicBool>,
}

impl Mock {
    pub(crate) fn start(network: &Network) -> Self {
        let namespace = File::open(format!("/run/netns/{}", network.name())).unwrap();
        let has_heard_fork = Arc::new(AtomicBool::new(false));
        let heard = has_heard_fork.clone();
        thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
            serve(&heard);
        });
        Self { has_heard_fork }
    }

    /// Returns whether a request had the fork's name, even if its answer was lost.
    pub(super) fn has_heard_fork(&self) -> bool {
        self.has_heard_fork.load(Ordering::Relaxed)
    }
}

fn serve(heard: &Arc<AtomicBool>) {
    let (tcp, udp) = (
        TcpListener::bind("[::]:2525").unwrap(),
        UdpSocket::bind("[::]:53").unwrap(),
    );
    tcp.set_nonblocking(true).unwrap();
    udp.set_read_timeout(Some(Duration::from_millis(20)))
        .unwrap();

    while Arc::strong_count(heard) > 1 {
        let mut request = [0; 512];
        if let Ok((mut stream, _)) = tcp.accept() {
            stream.set_read_timeout(Some(DEADLINE)).unwrap();
            if stream.read(&mut request).is_ok_and(|length| length > 0) {
                let _ = stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n");
            }
        } else if let Ok((length, from)) = udp.recv_from(&mut request) {
            let header = [0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0];
            let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 192, 0, 2, 7];
            let _ = udp.send_to(
                &[&request[..2], &header, &request[12..length], &record].concat(),
                from,
            );
        }
        heard.fetch_or(
            request.windows(4).any(|word| word == b"copy"),
            Ordering::Relaxed,
        );
    }
}
