//! The CPU time for compressing a response, compared with nginx at the same size.

use std::fs;

use anyhow::{Context, Result};
use serde_json::json;

use super::{BACKEND_PORT, HTTP_HOST, LOAD_CPU, PROXY_CPU, Proxy, Site, peers::complete};
use crate::{
    process,
    report::Report,
    stats::{Series, Unit},
};

const FILES_PORT: u16 = BACKEND_PORT + 1;
/// nginx compresses with level N on this port plus N.
const NGINX_PORT: u16 = 8000;
const REQUESTS: u32 = 200;

pub(super) fn route() -> String {
    format!("http://{HTTP_HOST}/files:{FILES_PORT},compress")
}

/// Returns prose, and the list of records that an API could return.
fn documents() -> [(&'static str, String); 2] {
    // This text never changes, so the runs of different commits are comparable.
    let prose = include_str!("../../../../LICENSE");
    let words: Vec<_> = prose.split_whitespace().collect();
    let records = words.chunks(4).cycle().zip(0..1000_u32).map(|(title, number)| {
        let id = number.wrapping_mul(2_654_435_761);
        json!({ "id": format!("{id:x}"), "title": title.join(" "), "price": id % 10_000, "available": id % 3 > 0 })
    });
    [
        ("text", prose.to_owned()),
        ("JSON", records.collect::<serde_json::Value>().to_string()),
    ]
}

pub(super) fn measure(
    site: &Site<'_>,
    router: &Proxy,
    rounds: usize,
    report: &mut Report,
) -> Result<()> {
    let launcher = &site.launcher;
    fs::create_dir(launcher.dir.join("files"))?;
    let files = format!(
        "sendfile on; server {{ listen {FILES_PORT}; root {}; }}",
        launcher.dir.display()
    );
    let _files = launcher.nginx(
        "files",
        (site.backend_namespace, LOAD_CPU),
        FILES_PORT,
        &files,
    )?;
    let server = launcher.nginx(
        "gzip",
        (site.peer_namespace, PROXY_CPU),
        NGINX_PORT + 9,
        &nginx_config(site),
    )?;
    let nginx = |level: u16| {
        Proxy::new(
            "nginx",
            vec![server.pid()],
            site.peer_namespace,
            [NGINX_PORT + level, 0],
        )
    };
    report.peers.push(launcher.version("nginx")?);

    for (name, content) in documents() {
        fs::write(launcher.dir.join("files").join(name), &content)?;
        for coding in ["gzip", "zstd"] {
            // The highest level whose output is no smaller than the router's favours nginx.
            let (_, size) = sample(site, router, name, coding, 8)?;
            let mut level = 1;
            while level < 9 && sample(site, &nginx(level + 1), name, "gzip", 8)?.1 >= size {
                level += 1;
            }

            let case = format!("router: {} bytes of {name} with {coding}", content.len());
            let mut ours = [
                Series::new(format!("{case}, CPU time"), Unit::Micros),
                Series::new(format!("{case}, size"), Unit::Bytes),
            ];
            let (mut theirs, peer) = (ours.clone(), nginx(level));
            for _ in 0..rounds {
                for (series, proxy, coding) in
                    [(&mut ours, router, coding), (&mut theirs, &peer, "gzip")]
                {
                    let (time, size) = sample(site, proxy, name, coding, REQUESTS)?;
                    series[0].samples.push(time);
                    series[1].samples.push(size);
                }
            }
            report.compare(&format!("nginx, gzip level {level}:"), &ours, &theirs);
        }
    }
    Ok(())
}

fn nginx_config(site: &Site<'_>) -> String {
    let server = |level: u16| {
        let port = NGINX_PORT + level;
        format!(
            "server {{ listen {port}; gzip_comp_level {level}; location / {{ proxy_pass http://app; }} }}"
        )
    };
    format!(
        "upstream app {{ server {}:{FILES_PORT}; keepalive 16; }} gzip on; gzip_types text/plain;
         proxy_http_version 1.1; proxy_set_header Connection \"\"; proxy_buffers 8 64k; {}",
        site.backend_address.ip(),
        (1..=9).map(server).collect::<Vec<_>>().concat()
    )
}

/// Returns the proxy's CPU time in microseconds and the body's size, each per response.
fn sample(
    site: &Site<'_>,
    proxy: &Proxy,
    file: &str,
    coding: &str,
    requests: u32,
) -> Result<(f64, f64)> {
    let url = format!("http://{HTTP_HOST}/files/{file}");
    let mut command = site
        .launcher
        .h2load(proxy.namespace, proxy.ports[0], &url, requests)?;
    command.args([
        "--h1",
        "-c4",
        &format!("--header=accept-encoding: {coding}"),
    ]);

    let before = process::thread_time(&proxy.pids);
    let summary = complete(&mut command, requests).context(proxy.name)?;
    let used = process::thread_time(&proxy.pids).saturating_sub(before);

    let bytes = summary
        .split_once(") data")
        .and_then(|(start, _)| start.rsplit('(').next());
    let bytes: f64 = bytes.context("h2load reported no body size")?.parse()?;
    let requests = f64::from(requests);
    Ok((used.as_secs_f64() * 1e6 / requests, bytes / requests))
}
