//! Registries that redirect, throttle or send too much cause clear errors and leak no credentials.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use shoal_image::{ProgressSink, RegistryAuth};

use crate::{
    common::{
        TestStore, chain, recorder,
        registry::{Answer, Scripted},
        statuses,
    },
    registry::{canned, layer},
};

fn has_credentials(server: &Scripted) -> bool {
    let asked = server.asked();
    let secret = |text: &str| text.contains("bWU6cHc=") || text.contains("pw");
    asked
        .iter()
        .any(|asked| asked.headers.values().any(|value| secret(value)) || secret(&asked.target))
}

#[tokio::test]
async fn a_pull_does_not_send_registry_credentials_to_a_redirect_target() {
    let images = canned(&layer("x", 1000));
    let blob = images.blob.clone();
    let thief = Scripted::start(|asked, address| {
        if asked.target.starts_with("/token") {
            return Answer::new(200, r#"{"token":"t"}"#);
        }
        let realm = format!(r#"Bearer realm="http://{address}/token",service="x""#);
        Answer::new(401, "").with("www-authenticate", &realm)
    })
    .await;
    let elsewhere = thief.host.clone();
    let server = Scripted::start(move |asked, _| {
        if !asked.headers.contains_key("authorization") {
            return Answer::new(401, "").with("www-authenticate", "Basic realm=x");
        }
        if asked.target.ends_with(blob.as_str()) {
            let place = format!("http://{elsewhere}{}", asked.target);
            return Answer::new(307, "").with("location", &place);
        }
        images.answer(&asked.target)
    })
    .await;
    let t = TestStore::new().await;
    let auth = Some(RegistryAuth::basic("me", "pw"));
    let name = format!("{}/app:1", server.host);
    let error = t.store.pull(&name, auth, ProgressSink::none()).await;
    let text = chain(&error.unwrap_err());
    assert!(text.contains("unauthorized"), "{text}");
    assert!(!thief.asked().is_empty() && !has_credentials(&thief));
}

#[tokio::test]
async fn registry_credentials_are_never_sent_to_an_unrelated_token_server() {
    let images = canned(&layer("x", 1000));
    let thief = Scripted::start(|_, _| Answer::new(200, r#"{"token":"t"}"#)).await;
    let elsewhere = thief.host.clone();
    let server = Scripted::start(move |asked, address| {
        let realm = match asked.target.as_str() {
            target if target.starts_with("/token") => {
                return Answer::new(200, r#"{"token":"","access_token":"good"}"#);
            }
            "/v2/" => format!(r#"Bearer realm="http://{address}/token""#),
            _ => format!(r#"Bearer realm="http://{elsewhere}/token""#),
        };
        if asked.headers.get("authorization").map(String::as_str) == Some("Bearer good") {
            return images.answer(&asked.target);
        }
        Answer::new(401, "").with("www-authenticate", &realm)
    })
    .await;
    let t = TestStore::new().await;
    let auth = Some(RegistryAuth::basic("me", "pw"));
    let name = format!("{}/app:1", server.host);
    let pulled = t.store.pull(&name, auth, ProgressSink::none()).await;
    pulled.unwrap();
    assert!(thief.asked().is_empty());
    assert!(has_credentials(&server));
}

#[tokio::test]
async fn pulling_an_unchanged_image_again_sends_only_a_head_request() {
    let images = canned(&layer("x", 1000));
    let digest = images.manifest.clone();
    let server = Scripted::start(move |asked, _| {
        let answer = images.answer(&asked.target);
        answer.with("docker-content-digest", digest.as_str())
    })
    .await;
    let t = TestStore::new().await;
    let name = format!("{}/app:1", server.host);
    let pull = || t.store.pull(&name, None, ProgressSink::none());
    let first = pull().await.unwrap();
    let before = server.asked().len();
    assert_eq!(pull().await.unwrap().id, first.id);
    let asked = server.asked().split_off(before);
    assert_eq!(asked.len(), 1, "{asked:?}");
    assert_eq!(asked[0].method, "HEAD");
}

#[tokio::test]
async fn the_retry_after_header_is_respected() {
    let images = canned(&layer("x", 1000));
    let asks = AtomicUsize::new(0);
    let server = Scripted::start(move |asked, _| {
        let is_busy = asked.target.ends_with("/1") && asks.fetch_add(1, Ordering::SeqCst) == 1;
        if asked.target.contains("/limited/") {
            let why = r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"pull limit"}]}"#;
            Answer::new(429, why).with("retry-after", "3700")
        } else if is_busy {
            Answer::new(429, "").with("retry-after", "1")
        } else {
            images.answer(&asked.target)
        }
    })
    .await;
    let t = TestStore::new().await;
    let (sink, lines) = recorder();
    let begun = Instant::now();
    let name = format!("{}/app:1", server.host);
    t.store.pull(&name, None, sink).await.unwrap();
    assert!(begun.elapsed() >= Duration::from_secs(1));
    let waits = "127.0.0.1 is busy and asks to wait for 1s";
    assert!(statuses(&lines).iter().any(|line| line == waits));
    // A delay of an hour is reported at once instead of being waited for.
    let name = format!("{}/limited/app:1", server.host);
    let error = t.store.pull(&name, None, ProgressSink::none()).await;
    let text = error.unwrap_err().to_string();
    assert!(text.ends_with("pull limit; try again in 1h 1m"), "{text}");
    assert_eq!(text.matches("toomanyrequests").count(), 1, "{text}");
}

#[tokio::test]
async fn a_pull_fails_if_a_blob_is_larger_than_its_declared_size() {
    let images = canned(&layer("x", 1000));
    let blob = images.blob.clone();
    let server = Scripted::start(move |asked, _| {
        let mut answer = images.answer(&asked.target);
        if asked.target.ends_with(blob.as_str()) {
            answer.body.resize(50_000_000, 0);
        }
        answer
    })
    .await;
    let t = TestStore::new().await;
    let name = format!("{}/app:1", server.host);
    let error = t.store.pull(&name, None, ProgressSink::none()).await;
    let text = error.unwrap_err().to_string();
    assert!(text.contains("more than"), "{text}");
}

#[tokio::test]
async fn searching_for_images_uses_the_v1_registry_api() {
    let server = Scripted::start(|asked, _| match asked.target.as_str() {
        "/v1/search?q=reef&n=2" => Answer::new(
            200,
            r#"{"num_results":3,"results":[{"name":"reef/a","star_count":3},{"name":"b"},{"name":"c"}]}"#,
        ),
        _ => Answer::new(404, ""),
    })
    .await;
    let t = TestStore::new().await;
    let term = format!("{}/reef", server.host);
    let found = t.store.search(&term, 2).await.unwrap();
    let names: Vec<&str> = found.iter().map(|found| found.name.as_str()).collect();
    assert_eq!(names, ["reef/a", "b"]);
    assert_eq!(found[0].star_count, 3);
    let error = t.store.search(&term, 3).await.unwrap_err().to_string();
    assert!(
        error.ends_with("this registry does not support search"),
        "{error}"
    );
}

#[tokio::test]
async fn a_layer_truncated_in_the_registry_is_reported_as_damaged() {
    let images = canned(&layer("x", 1000));
    let server = Scripted::start(move |asked, _| {
        if asked.headers.contains_key("range") {
            return Answer::new(416, "");
        }
        let mut answer = images.answer(&asked.target);
        if asked.target.ends_with(images.blob.as_str()) {
            answer.body.truncate(10);
        }
        answer
    })
    .await;

    let t = TestStore::new().await;
    let name = format!("{}/app:1", server.host);
    let error = t.store.pull(&name, None, ProgressSink::none()).await;
    let text = chain(&error.unwrap_err());
    assert!(
        text.contains("damaged in the registry: it has 10 of"),
        "{text}"
    );
}
