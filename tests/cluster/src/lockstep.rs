//! A TCP relay that counts round trips without measuring time.
//!
//! It holds back everything that the server sends until both sides are silent, and then delivers it
//! at once. A client therefore needs one delivery for each request that depends on a response. A
//! side that pauses for too long raises the count, but nothing can lower it.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, Weak},
    thread,
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, setns};

use crate::{Network, load::netns};

const POLL: Duration = Duration::from_millis(2);

/// Relays connections until it is dropped.
#[derive(Debug)]
pub struct Lockstep(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// How long both sides must be silent before a delivery.
    silence: Duration,
    active_at: Instant,
    /// The data for each client. Empty data stands for the end of the connection.
    held: Vec<(Arc<TcpStream>, Vec<u8>)>,
    /// A client has sent data since the last delivery.
    has_request: bool,
    round_trips: usize,
}

impl Lockstep {
    /// Listens on the loopback address of `network`.
    pub fn start(network: &Network, port: u16, server: SocketAddr) -> Self {
        let state = Arc::new(Mutex::new(State {
            silence: Duration::ZERO,
            active_at: Instant::now(),
            held: Vec::new(),
            has_request: false,
            round_trips: 0,
        }));

        let (weak, namespace) = (Arc::downgrade(&state), netns(network));
        let listen = move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("enter the network");
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("listen");
            listener.set_nonblocking(true).expect("set nonblocking");
            // The new thread inherits the namespace.
            thread::spawn(move || serve(&listener, server, &weak));
        };
        thread::spawn(listen).join().expect("start the relay");
        Self(state)
    }

    /// Returns the round trips of `action`. A longer `silence` is slower, but counts more exactly.
    pub fn count(&self, silence: Duration, action: impl FnOnce()) -> usize {
        let reset = |silence| {
            let mut state = self.0.lock().expect("no thread has panicked");
            (state.silence, state.has_request) = (silence, false);
            std::mem::take(&mut state.round_trips)
        };

        reset(silence);
        action();
        reset(Duration::ZERO)
    }
}

fn serve(listener: &TcpListener, server: SocketAddr, weak: &Weak<Mutex<State>>) {
    while let Some(shared) = weak.upgrade() {
        if let Ok((client, _)) = listener.accept() {
            let server = TcpStream::connect(server).expect("connect to the server");
            let (client, server) = (Arc::new(client), Arc::new(server));
            for (from, to, is_request) in [(&client, &server, true), (&server, &client, false)] {
                to.set_nodelay(true).expect("disable Nagle's algorithm");
                let (from, to, shared) = (from.clone(), to.clone(), shared.clone());
                thread::spawn(move || copy(&from, &to, is_request, &shared));
            }
        }

        let mut state = shared.lock().expect("no thread has panicked");
        let mut delivery = Vec::new();
        if !state.held.is_empty() && state.active_at.elapsed() >= state.silence {
            delivery = std::mem::take(&mut state.held);
            let has_data = delivery.iter().any(|(_, data)| !data.is_empty());
            if has_data && std::mem::take(&mut state.has_request) {
                state.round_trips += 1;
            }
        }
        drop(state);

        for (client, data) in delivery {
            // The client may have exited.
            let _ = send(&client, &data);
        }
        thread::sleep(POLL);
    }
}

fn copy(mut from: &TcpStream, to: &Arc<TcpStream>, is_request: bool, shared: &Mutex<State>) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        let data = &buffer[..length];

        let mut state = shared.lock().expect("no thread has panicked");
        state.active_at = Instant::now();
        if is_request {
            state.has_request |= length > 0;
            drop(state);
            let _ = send(to, data);
        } else {
            state.held.push((to.clone(), data.to_vec()));
        }

        if length == 0 {
            return;
        }
    }
}

fn send(mut to: &TcpStream, data: &[u8]) -> io::Result<()> {
    if data.is_empty() {
        return to.shutdown(Shutdown::Write);
    }
    to.write_all(data)
}
