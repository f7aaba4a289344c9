//! Compressed responses.

use std::io::Read;

use http::Request;
use http_body_util::BodyExt;

use super::harness::{Manual, Proxy, TestBody, full, route, soon};
use crate::table::Route;

const HEAD: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\netag: \"1\"\r\nconnection: close\r\n";

async fn start() -> (Manual, Proxy) {
    let (server, backend) = Manual::new("a").await;
    (
        server,
        Proxy::new(vec![Route {
            compress: true,
            ..route("", &[&backend])
        }]),
    )
}

fn request(coding: &str) -> Request<TestBody> {
    let request = Request::get("http://a.test/").header("accept-encoding", coding);
    request.body(full("")).unwrap()
}

/// Returns the decodable text, and whether the data is complete.
fn decode(coding: &str, mut data: &[u8]) -> (String, bool) {
    let mut text = Vec::new();
    let result = match coding {
        "gzip" => flate2::read::GzDecoder::new(data).read_to_end(&mut text),
        "zstd" => zstd::Decoder::new(data).unwrap().read_to_end(&mut text),
        _ => data.read_to_end(&mut text),
    };
    (String::from_utf8(text).unwrap(), result.is_ok())
}

#[tokio::test]
async fn large_bodies_survive_new_and_reused_encoders() {
    let (server, proxy) = start().await;
    let numbers: Vec<_> = (0..60_000_u64).map(|n| (n * n).to_string()).collect();
    let body = numbers.join(" ") + &"a".repeat(1 << 20);
    let answer = format!("{HEAD}content-length: {}\r\n\r\n{body}", body.len());
    tokio::spawn(async move {
        loop {
            server.request().await.send(&answer).await;
        }
    });

    let mut client = proxy.http2().await;
    for coding in ["gzip", "zstd", "gzip", "zstd", "identity"] {
        let (head, data) = soon(client.send_request(request(coding)))
            .await
            .unwrap()
            .into_parts();
        let data = soon(data.collect()).await.unwrap().to_bytes();

        let (text, is_complete) = decode(coding, &data);
        assert!(is_complete && text == body, "{coding}");
        assert_eq!(head.headers["vary"], "Accept-Encoding");
        if coding != "identity" {
            assert_eq!(head.headers["content-encoding"], coding);
            assert_eq!(head.headers["etag"], "W/\"1\"");
            assert!(data.len() < body.len() / 4);
        }
    }
}

#[tokio::test]
async fn each_part_of_a_stream_arrives_at_once_and_a_cut_is_an_error() {
    let (server, proxy) = start().await;
    let mut client = proxy.http2().await;
    for coding in ["gzip", "zstd"] {
        let response = client.send_request(request(coding));
        let mut server = server.request().await;
        server
            .send(&format!("{HEAD}transfer-encoding: chunked\r\n\r\n"))
            .await;
        let mut body = soon(response).await.unwrap().into_body();

        let mut data = Vec::new();
        for part in ["one", "two"] {
            server.send(&format!("3\r\n{part}\r\n")).await;
            while !decode(coding, &data).0.ends_with(part) {
                data.extend(
                    soon(body.frame())
                        .await
                        .unwrap()
                        .unwrap()
                        .into_data()
                        .unwrap(),
                );
            }
        }

        drop(server);
        assert!(soon(body.collect()).await.is_err());
    }
}

#[tokio::test]
async fn a_304_has_the_headers_of_the_cached_response() {
    let (server, proxy) = start().await;
    tokio::spawn(async move {
        let answer = "HTTP/1.1 304 Not Modified\r\netag: \"1\"\r\nconnection: close\r\n\r\n";
        loop {
            server.request().await.send(answer).await;
        }
    });

    let mut client = proxy.http2().await;
    for tag in ["W/\"1\"", "\"1\""] {
        let mut request = request("gzip");
        request
            .headers_mut()
            .insert("if-none-match", tag.parse().unwrap());
        let response = soon(client.send_request(request)).await.unwrap();
        assert_eq!(response.headers()["etag"], tag);
        assert_eq!(response.headers()["vary"], "Accept-Encoding");
    }
}
