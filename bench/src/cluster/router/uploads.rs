//! Uploads over a link with a long round trip, and the router's memory for stalled uploads.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    process::Stdio,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::{
    BACKEND_PORT, HTTPS_HOST, Proxy, Site,
    peers::{Server, complete},
};
use crate::{
    cluster::hub::within,
    process,
    report::Report,
    stats::{Series, Unit},
};

const SINK_PORT: u16 = BACKEND_PORT + 2;
const LINK_PORT: u16 = 7443;
const ONE_WAY: Duration = Duration::from_millis(50);
/// The link's bytes per second. Linux's largest default send buffer allows this at 100 ms.
const LINK_RATE: u32 = 40 << 20;
const UPLOAD_MIB: u32 = 128;
const STALLED: u32 = 1000;
/// The sink reads this much of a stalled upload, which makes its window grow.
const BEFORE_STALL: u64 = 256 << 10;
/// The documented bound: 640 KiB for each connection, and 128 MiB for larger windows.
const BOUND_MIB: u32 = STALLED * 640 / 1024 + 128;

pub(super) fn route() -> String {
    format!("{HTTPS_HOST}/sink:{SINK_PORT},cert=bench,timeout=10m")
}

pub(super) fn measure(
    site: &Site<'_>,
    router: &Proxy,
    rounds: usize,
    report: &mut Report,
) -> Result<()> {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?;
    File::create(site.launcher.dir.join("upload"))?.set_len(u64::from(UPLOAD_MIB) << 20)?;
    let (sender, stalled) = mpsc::channel();
    serve(site.backend_namespace, SINK_PORT, move |stream| {
        sink(stream, &sender)
    })?;
    serve(router.namespace, LINK_PORT, link)?;

    let case = format!("router: HTTP/2 upload of {UPLOAD_MIB} MiB at a round trip of 100 ms");
    let mut http2 = Series::new(case, Unit::MebibytesPerSecond);
    let mut http1 = http2.clone();
    let url = format!("https://{HTTPS_HOST}/sink");
    for _ in 0..rounds {
        for (series, flag) in [(&mut http2, None), (&mut http1, Some("--h1"))] {
            let mut command = site.launcher.h2load(router.namespace, LINK_PORT, &url, 1)?;
            let began = Instant::now();
            complete(command.arg("--data=upload").args(flag), 1)?;
            series
                .samples
                .push(f64::from(UPLOAD_MIB) / began.elapsed().as_secs_f64());
        }
    }
    report.compare("HTTP/1.1", &[http2], &[http1]);

    let mut used = Series::new(
        format!("router: RSS with {STALLED} stalled HTTP/2 uploads"),
        Unit::Mebibytes,
    );
    let mut bound = used.clone();
    used.samples.push(stalled_memory(site, router, &stalled)?);
    bound.samples.push(BOUND_MIB.into());
    report.compare("bound", &[used], &[bound]);
    Ok(())
}

/// Returns the router's RSS in MiB, once the sink holds all uploads and the RSS has stopped growing.
fn stalled_memory(
    site: &Site<'_>,
    router: &Proxy,
    stalled: &mpsc::Receiver<TcpStream>,
) -> Result<f64> {
    let url = format!("https://{HTTPS_HOST}/sink/stall");
    let mut command = site
        .launcher
        .h2load(router.namespace, router.ports[1], &url, STALLED)?;
    command.args([
        "--data=upload",
        "--rate=4",
        "--rate-period=100ms",
        &format!("--clients={STALLED}"),
    ]);
    let mut clients = Server(command.stdout(Stdio::null()).spawn()?);

    let arrivals = (0..STALLED).map(|count| {
        let stream = stalled.recv_timeout(Duration::from_mins(1));
        stream.with_context(|| format!("only {count} uploads reached the backend"))
    });
    let _held = arrivals.collect::<Result<Vec<_>>>()?;

    let mut previous = 0.0;
    loop {
        let rss = process::memory(&router.pids).rss;
        ensure!(clients.0.try_wait()?.is_none(), "the uploads ended early");
        if rss < previous + 1.0 {
            return Ok(rss.max(previous));
        }
        previous = rss;
        thread::sleep(Duration::from_secs(3));
    }
}

/// Serves a port in the network namespace of a process, with a thread for each connection.
fn serve(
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

/// Discards an upload, or reads its start and passes the connection to `stalled`.
fn sink(stream: TcpStream, stalled: &mpsc::Sender<TcpStream>) -> Result<()> {
    let (mut reader, mut head) = (BufReader::with_capacity(64 << 10, &stream), String::new());
    while reader.read_line(&mut head)? > 2 {}

    let stalls = head.contains("/stall ");
    let length = if stalls {
        BEFORE_STALL
    } else {
        u64::from(UPLOAD_MIB) << 20
    };
    ensure!(io::copy(&mut reader.take(length), &mut io::sink())? == length);
    if stalls {
        stalled.send(stream)?;
    } else {
        (&stream)
            .write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n")?;
    }
    Ok(())
}

/// Relays a connection to the router. Unlike netem, this needs no kernel module.
fn link(client: TcpStream) -> Result<()> {
    let router = TcpStream::connect((Ipv4Addr::LOCALHOST, 443))?;
    let (from, to) = (router.try_clone()?, client.try_clone()?);
    thread::spawn(move || delay(from, to));
    delay(client, router)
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
        free_at = free_at.max(Instant::now()) + Duration::from_secs(count as u64) / LINK_RATE;
        sender.send((free_at + ONE_WAY, buffer[..count].to_vec()))?;
    }
    Ok(())
}
