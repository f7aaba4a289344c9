mod fixture;

use futures_util::{SinkExt, StreamExt};
use serde_json::json;
use shoal_api_types::wire::Identity;
use tokio::io::DuplexStream;
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Error, Message, client::IntoClientRequest},
};

use self::fixture::{Browser, next_event, text, token};
use super::{
    Site,
    sessions::{MAX_SESSIONS_PER_TOKEN, MAX_STREAMS},
};

#[tokio::test]
async fn a_token_opens_a_session_and_never_returns_to_the_browser() {
    let browser = Browser::new(Site::for_tokens(), "https://m1:2376");
    assert_eq!(browser.get("/", &[]).await.headers()["location"], "/ui/");
    let page = browser.get("/ui/services", &[]).await;
    assert_eq!(page.status(), 401);
    let policy = page.headers()["content-security-policy"].to_str().unwrap();
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"));

    for wrong in ["nonsense".to_owned(), token().replace('b', "c")] {
        let refused = browser
            .post("/ui/sign-in", &format!("token={wrong}"), &[])
            .await;
        assert_eq!(refused.status(), 401);
        assert!(!text(refused).await.contains(&wrong));
        assert_eq!(*browser.cookie.lock(), "");
    }

    let form = format!("token={}", token());
    let from = [("referer", "https://m1:2376/ui/service?name=a%2F%2Fb&x=y")];
    let response = browser.post("/ui/sign-in", &form, &from).await;
    let target = response.headers()["location"].to_str().unwrap();
    let key = target.strip_prefix("service?name=a%2F%2Fb#key=").unwrap();
    let cookie = browser.cookie.lock().clone();
    assert!(cookie.ends_with("; Path=/ui/; HttpOnly; SameSite=Strict; Secure"));
    let page = text(browser.get("/ui/services", &[]).await).await;
    assert!(
        page.contains("page.js") && !page.contains("image-1"),
        "{page}"
    );
    key.clone_into(&mut browser.key.lock());
    let page = page + &next_event(&mut browser.stream("services").await).await;
    assert!(
        page.contains("image-1") && page.contains("deploy"),
        "{page}"
    );
    let visible = cookie + &page;
    assert!(!visible.contains(&"b".repeat(40)) && !visible.contains(key));
}

#[tokio::test]
async fn a_link_works_once_and_only_for_a_loopback_host() {
    let (site, link) = Site::for_link(Identity::default(), String::new());
    let base = link.split_once("sign-in").unwrap().0;
    let browser = Browser::new(site, "http://localhost:9");
    assert_eq!(browser.get(base, &[]).await.status(), 401);
    assert_eq!(browser.get(&format!("{link}0"), &[]).await.status(), 401);
    assert_eq!(
        browser
            .get(&link, &[("host", "rebound.test:9")])
            .await
            .status(),
        403
    );
    let root = browser.get("/", &[]).await;
    assert!(!format!("{root:?}").contains(base) && root.status() == 404);
    let form = format!("token={}", token());
    assert_eq!(
        browser
            .post(&format!("{base}sign-in"), &form, &[])
            .await
            .status(),
        401
    );

    assert_eq!(browser.get(&link, &[]).await.status(), 200);
    assert!(browser.cookie.lock().contains(&format!("Path={base};")));
    assert_eq!(browser.get(base, &[]).await.status(), 200);
    assert_eq!(browser.get(&link, &[("cookie", "")]).await.status(), 401);
}

#[tokio::test]
async fn a_request_from_another_origin_or_without_a_session_changes_nothing() {
    let browser = Browser::signed_in().await;
    let form = "action=restart&target=web";
    for origin in [
        "",
        "null",
        "https://m1",
        "http://m1:2376",
        "https://m1:2376.test",
    ] {
        let headers = [("origin", origin)];
        for path in ["/ui/action", "/ui/sign-in", "/ui/sign-out"] {
            assert_eq!(
                browser.post(path, form, &headers).await.status(),
                403,
                "{origin}"
            );
        }
        assert!(shell(&browser, "t1", &headers).await.is_err(), "{origin}");
    }
    let no_session = [("cookie", "shoal-session=0")];
    assert_eq!(
        browser.post("/ui/action", form, &no_session).await.status(),
        401
    );
    assert!(shell(&browser, "t1", &no_session).await.is_err());
    assert_eq!(
        browser
            .get(&format!("/ui/action?{form}"), &[])
            .await
            .status(),
        404
    );
    let large = format!("{form}&x={}", "x".repeat(super::site::MAX_FORM));
    assert_eq!(browser.post("/ui/action", &large, &[]).await.status(), 400);

    // A service on another port of the manager may have received the cookie.
    browser.key.lock().clear();
    assert_eq!(browser.post("/ui/action", form, &[]).await.status(), 401);
    browser.sign_in().await;
    browser.key.lock().clear();
    assert!(shell(&browser, "t1", &[]).await.is_err());
    browser.sign_in().await;
    browser.key.lock().clear();
    let download = browser
        .post("/ui/download", "view=logs&name=web", &[])
        .await;
    assert_eq!(download.status(), 401);
    browser.sign_in().await;
    browser.key.lock().clear();
    let events = text(browser.stream("services").await).await;
    assert_eq!(events, "event: signed-out\ndata: null\n\n");
    assert_eq!(*browser.daemon.posts.borrow(), []);
}

#[tokio::test]
async fn actions_update_the_service_and_keep_its_unknown_fields() {
    let browser = Browser::signed_in().await;
    for action in ["scale&replicas=3", "restart", "rollback"] {
        let form = format!("target=web&action={action}");
        assert_eq!(browser.post("/ui/action", &form, &[]).await.status(), 200);
    }
    let posts = browser.daemon.posts.borrow().clone();
    assert_eq!(posts[0].1["Mode"], json!({"Replicated": {"Replicas": 3}}));
    assert_eq!(posts[0].1["Future"], true);
    assert_eq!(posts[1].1["TaskTemplate"]["ForceUpdate"], 1);
    assert_eq!(
        posts[2].0,
        "/v1.51/services/s1/update?version=7&rollback=previous"
    );

    let form = "target=gone&action=restart";
    let notice = browser.post("/ui/action", form, &[]).await;
    assert_eq!(notice.status(), 404);
    assert!(text(notice).await.contains("no such &lt;object&gt;"));
}

#[tokio::test]
async fn a_stream_sends_changed_rows_until_the_token_is_revoked() {
    let browser = Browser::signed_in().await;
    let mut stream = browser.stream("services").await;
    let first = next_event(&mut stream).await;
    assert!(
        first.contains("image-1") && first.contains("constant"),
        "{first}"
    );

    browser.daemon.image.send_replace(Some("image-2"));
    let patch = next_event(&mut stream).await;
    assert!(
        patch.contains("image-2") && !patch.contains("constant"),
        "{patch}"
    );

    browser.daemon.image.send_replace(None);
    assert_eq!(text(stream).await, "event: signed-out\ndata: null\n\n");
    let page = text(browser.get("/ui/services", &[]).await).await;
    assert!(page.contains("expired or was revoked"), "{page}");
}

#[tokio::test]
async fn signing_out_ends_the_session_with_its_streams_and_shells() {
    let browser = Browser::signed_in().await;
    let cookie = browser.cookie.lock().clone();
    let stream = browser.stream("services").await;
    let mut socket = shell(&browser, "t1", &[]).await.unwrap();
    wait_for_row(&mut socket, "$").await;
    browser.post("/ui/sign-out", "", &[]).await;
    assert!(
        text(stream)
            .await
            .ends_with("event: signed-out\ndata: null\n\n")
    );
    while let Some(Ok(_)) = socket.next().await {}
    assert_eq!(
        browser.get("/ui/", &[("cookie", &cookie)]).await.status(),
        401
    );
}

#[tokio::test]
async fn sessions_and_streams_are_limited() {
    let browser = Browser::signed_in().await;
    let mut streams = Vec::new();
    for _ in 0..MAX_STREAMS {
        streams.push(browser.stream("").await);
    }
    assert!(streams.iter().all(|stream| stream.status() == 200));
    assert_eq!(browser.stream("").await.status(), 429);
    streams.pop();
    while browser.stream("").await.status() != 200 {}

    let oldest = browser.cookie.lock().clone();
    for _ in 0..MAX_SESSIONS_PER_TOKEN {
        assert_eq!(
            browser.get("/ui/", &[("cookie", &oldest)]).await.status(),
            200
        );
        browser.sign_in().await;
    }
    assert_eq!(
        browser.get("/ui/", &[("cookie", &oldest)]).await.status(),
        401
    );
}

#[tokio::test]
async fn a_shell_relays_input_as_text_and_is_hung_up_with_its_tab() {
    let browser = Browser::signed_in().await;
    let mut socket = shell(&browser, "t1", &[]).await.unwrap();
    for input in [r#"{"resize":[30,100]}"#, r#"{"text":"<b>"}"#] {
        socket.send(Message::text(input)).await.unwrap();
    }
    wait_for_row(&mut socket, "$ &lt;b&gt;").await;
    drop(socket);

    let mut posts = browser.daemon.posts.subscribe();
    let posts = posts
        .wait_for(|posts| posts.len() == 5)
        .await
        .unwrap()
        .clone();
    assert_eq!(posts[0].1["ConsoleSize"], json!([10, 40]));
    assert_eq!(posts[2].0, "/v1.51/exec/e1/resize?h=30&w=100");
    assert_eq!(posts[3].1["Cmd"][2], "kill -HUP 42");

    let mut socket = shell(&browser, "gone", &[]).await.unwrap();
    wait_for_row(&mut socket, "Failed to start a shell: no such").await;
}

async fn shell(
    browser: &Browser,
    task: &str,
    headers: &[(&'static str, &str)],
) -> Result<WebSocketStream<DuplexStream>, Box<Error>> {
    let url = format!(
        "ws://m1/ui/terminal?task={task}&rows=10&columns=40&key={}",
        browser.key.lock()
    );
    let mut request = url.into_client_request()?;
    browser.add_headers(&mut request, headers);
    Ok(tokio_tungstenite::client_async(request, browser.connect())
        .await?
        .0)
}

async fn wait_for_row(socket: &mut WebSocketStream<DuplexStream>, html: &str) {
    while !socket
        .next()
        .await
        .unwrap()
        .unwrap()
        .to_string()
        .contains(html)
    {}
}
