//! Uploads over a link with a long round trip, and the router's memory for stalled uploads.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpStream},
    process::Stdio,
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::{
    BACKEND_PORT, HTTPS_HOST, Proxy, Site,
    peers::{Server, complete},
};
use crate::{
    cluster::link::{self, serve},
    process,
    report::Report,
    stats::{Series, Unit},
};

const SINK_PORT: u16 = BACKEND_PORT + 2;
const LINK_PORT: u16 = 7443;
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
    link::relay(
        router.namespace,
        LINK_PORT,
        (Ipv4Addr::LOCALHOST, 443).into(),
    )?;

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
