//! `/hello --check SECONDS KIND=TARGET...`: repeats each probe until it succeeds or the time is up.
//!
//! Prints one line for each probe: the argument, a space, and `ok` or the last error.

use std::{
    io::{self, ErrorKind, Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    process::ExitCode,
    thread,
    time::{Duration, Instant},
};

const TIMEOUT: Duration = Duration::from_millis(1500);
const PAUSE: Duration = Duration::from_millis(100);
/// Fills several packets, even with jumbo frames.
const LARGE: usize = 32 * 1024;

pub fn run(args: &[String]) -> ExitCode {
    let Some(seconds) = args.first().and_then(|text| text.parse().ok()) else {
        eprintln!("usage: /hello --check SECONDS KIND=TARGET...");
        return ExitCode::from(2);
    };

    thread::scope(|scope| {
        for probe in &args[1..] {
            scope.spawn(move || {
                let result = repeat(probe, Duration::from_secs(seconds));
                super::log(&format!("{probe} {result}"));
            });
        }
    });
    ExitCode::SUCCESS
}

fn repeat(probe: &str, mut left: Duration) -> String {
    loop {
        let start = Instant::now();
        let Err(error) = attempt(probe) else {
            return "ok".to_owned();
        };
        thread::sleep(PAUSE);

        // A stall of the machine counts as one timeout.
        left = left.saturating_sub(start.elapsed().min(TIMEOUT));
        if left.is_zero() {
            return match error.kind() {
                ErrorKind::WouldBlock => ErrorKind::TimedOut.to_string(),
                ErrorKind::Other => error.to_string(),
                kind => kind.to_string(),
            };
        }
    }
}

fn attempt(probe: &str) -> io::Result<()> {
    let is_expected = match probe.split_once('=') {
        Some(("dns", name)) => resolves(name)?,
        Some(("tcp", address)) => {
            // A connection to this machine proves nothing about its firewall.
            let stream = connect(address)?;
            stream.local_addr()?.ip() != stream.peer_addr()?.ip()
        }
        Some(("small", address)) => get(address, "/check")?.ends_with(b"path: /check\n"),
        Some(("large", address)) => get(address, &format!("/bytes?n={LARGE}"))?.len() > LARGE,
        _ => return Err(io::Error::other("unknown probe")),
    };
    if is_expected {
        Ok(())
    } else {
        Err(io::Error::other("unexpected answer"))
    }
}

fn connect(address: &str) -> io::Result<TcpStream> {
    let address: SocketAddr = address.parse().map_err(io::Error::other)?;
    TcpStream::connect_timeout(&address, TIMEOUT)
}

fn get(address: &str, path: &str) -> io::Result<Vec<u8>> {
    let mut stream = connect(address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;

    let mut response = Vec::new();
    stream.take(2 * LARGE as u64).read_to_end(&mut response)?;
    Ok(response)
}

/// Asks the container's resolver for the A record of one label (RFC 1035, section 4.1). The C
/// library's resolver is not used, because it would make this static program much larger.
fn resolves(label: &str) -> io::Result<bool> {
    const HEADER: [u8; 12] = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    const ROOT_A_IN: [u8; 5] = [0, 0, 1, 0, 1];

    let length = u8::try_from(label.len()).map_err(io::Error::other)?;
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((Ipv4Addr::new(127, 0, 0, 11), 53))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(&[&HEADER[..], &[length], label.as_bytes(), &ROOT_A_IN].concat())?;

    let mut response = [0; 512];
    socket.recv(&mut response)?;
    let answers = u16::from_be_bytes([response[6], response[7]]);
    Ok(answers > 0)
}
