//! A TCP relay with a round trip of 100 ms. Unlike netem, it needs no kernel module, but it does not
//! model TCP's slow start.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow};

use super::hub::within;

pub(super) const ONE_WAY: Duration = Duration::from_millis(50);
/// The link's bytes per second. Linux's largest default send buffer allows this at 100 ms.
const RATE: u32 = 40 << 20;

/// Relays `port` in the network namespace of a process to `server`.
pub(super) fn relay(namespace: u32, port: u16, server: SocketAddr) -> Result<()> {
    serve(namespace, port, move |client| {
        // The client's handshake with the relay has taken no time.
        thread::sleep(2 * ONE_WAY);

        let server = TcpStream::connect(server)?;
        let (from, to) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || delay(from, to));
        delay(client, server)
    })
}

/// Serves a port in the network namespace of a process, with a thread for each connection.
pub(super) fn serve(
    namespace: u32,
    port: u16,
    handle: impl Fn(TcpStream) -> Result<()> + Clone + Send + 'static,
) -> Result<()> {
    let listening = within(namespace, move || -> Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
        thread::spawn(move || {
            while let Ok((stream, _)) = listener.accept() {
                let handle = handle.clone();
                thread::spawn(move || handle(stream));
            }
        });
        Ok(())
    })?;
    listening
        .join()
        .map_err(|_| anyhow!("a thread panicked"))??
}

/// Copies one direction with the link's rate and delay.
fn delay(mut from: TcpStream, mut to: TcpStream) -> Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_flight) = mpsc::sync_channel::<(Instant, Vec<u8>)>(1024);
    thread::spawn(move || -> io::Result<()> {
        for (arrival, data) in in_flight {
            thread::sleep(arrival.saturating_duration_since(Instant::now()));
            to.write_all(&data)?;
        }
        to.shutdown(Shutdown::Write)
    });

    let (mut buffer, mut free_at) = (vec![0; 64 << 10], Instant::now());
    while let count @ 1.. = from.read(&mut buffer)? {
        free_at = free_at.max(Instant::now()) + Duration::from_secs(count as u64) / RATE;
        sender.send((free_at + ONE_WAY, buffer[..count].to_vec()))?;
    }
    Ok(())
}
