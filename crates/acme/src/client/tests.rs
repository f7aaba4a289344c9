//! The parts of the protocol that Debian's pebble lacks, against a CA that is a function.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::*;

const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

fn response(status: u16, retry_after: &str, body: &Value) -> Response<Bytes> {
    let response = Response::builder()
        .status(status)
        .header("Replay-Nonce", "nonce")
        .header("Location", "https://ca.test/object")
        .header("Retry-After", retry_after);
    response.body(body.to_string().into()).unwrap()
}

fn problem(name: &str, detail: &str) -> Value {
    json!({"type": format!("urn:ietf:params:acme:error:{name}"), "detail": detail})
}

/// Registers at a CA with ARI. `respond` receives the path and the payload of each later request.
async fn client(
    respond: impl Fn(&str, Value) -> Response<Bytes> + Send + Sync + 'static,
) -> Client {
    let https = Https::mock(move |request| match request.uri().path() {
        "/dir" => {
            let directory = json!({
                "newNonce": "https://ca.test/nonce", "newAccount": "https://ca.test/account",
                "newOrder": "https://ca.test/order", "renewalInfo": "https://ca.test/ari",
            });
            response(200, "", &directory)
        }
        "/nonce" | "/account" => response(200, "", &json!({})),
        path => {
            let signed: Value = serde_json::from_slice(request.body()).unwrap_or_default();
            let payload = signed["payload"].as_str().unwrap_or_default();
            let payload = BASE64_URL_SAFE_NO_PAD.decode(payload).unwrap();
            respond(path, serde_json::from_slice(&payload).unwrap_or_default())
        }
    });
    let account = Client::register(&https, "https://ca.test/dir", "", None);
    let account = account.await.unwrap();
    Client { https, account }
}

fn chain() -> String {
    let root = local::create_root("c", NOW).unwrap();
    local::issue(&root, "a.test", NOW).unwrap().0.chain
}

#[tokio::test]
async fn errors_keep_their_kind_and_retry_after() {
    let hour = Duration::from_hours(1);
    for (status, body, kind) in [
        (
            429,
            problem("rateLimited", "a"),
            ErrorKind::RateLimited(hour),
        ),
        (429, Value::Null, ErrorKind::RateLimited(hour)),
        (
            503,
            problem("serverInternal", "a"),
            ErrorKind::Unavailable(hour),
        ),
        (
            503,
            problem("rateLimited", "busy"),
            ErrorKind::Unavailable(hour),
        ),
        (
            403,
            problem("unauthorized", "Account is deactivated"),
            ErrorKind::UnknownAccount,
        ),
        (403, problem("unauthorized", "a"), ErrorKind::Rejected),
        (404, Value::Null, ErrorKind::Unavailable(hour)),
        (
            400,
            problem("accountDoesNotExist", "a"),
            ErrorKind::UnknownAccount,
        ),
        (
            400,
            problem("rejectedIdentifier", &"\x1b[2J\n".repeat(999)),
            ErrorKind::Rejected,
        ),
    ] {
        let client = client(move |_, _| response(status, "3600", &body)).await;
        let ordered = client.order("a.test", ChallengeKind::Http, None).await;
        let error = ordered.unwrap_err();
        assert_eq!(error.kind, kind, "{error}");
        assert!(error.message.len() <= 500 && !error.message.contains(char::is_control));
    }
}

#[test]
fn a_short_rate_limit_is_not_a_quota() {
    let error = check_status(response(429, "2", &problem("rateLimited", "a"))).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Unavailable(Duration::from_secs(2)));
}

#[tokio::test]
async fn a_renewal_succeeds_if_the_order_omits_replaces() {
    let order = json!({"status": "ready", "authorizations": [], "finalize": ""});
    let client = client(move |_, _| response(201, "", &order)).await;
    client
        .order("a.test", ChallengeKind::Http, Some(&chain()))
        .await
        .unwrap();
}

#[tokio::test]
async fn the_renewal_window_is_requested_by_the_certificate_id() {
    let chain = chain();
    let expected = format!("/ari/{}", identifier(&chain).unwrap());
    let client = client(move |path, _| {
        assert_eq!(path, expected);
        let window = json!({"start": "2027-01-15T08:00:00Z", "end": "2027-01-15T09:00:00Z"});
        response(200, "21600", &json!({ "suggestedWindow": window }))
    });
    let window = client.await.renewal_window(&chain).await.unwrap().unwrap();
    assert_eq!(
        (window.start, window.end),
        (NOW, NOW.after(Duration::from_hours(1)))
    );
    assert!(window.retry_after > Duration::from_hours(5));
}

#[tokio::test]
async fn a_renewal_names_the_old_certificate_unless_the_ca_refuses_that() {
    let chain = chain();
    let id = json!(identifier(&chain).unwrap().to_string());
    for refuses in [false, true] {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        let client = client(move |_, payload| {
            let replaces = &payload["replaces"];
            log.lock().unwrap().push(replaces.clone());
            if refuses && !replaces.is_null() {
                return response(409, "", &problem("alreadyReplaced", "a"));
            }
            let order = json!({"status": "ready", "authorizations": [], "finalize": "", "replaces": replaces});
            response(201, "", &order)
        });
        let client = client.await;
        let order = client.order("a.test", ChallengeKind::Http, Some(&chain));
        assert_eq!(order.await.unwrap().challenge, None);
        let expected = [id.clone(), Value::Null];
        assert_eq!(*seen.lock().unwrap(), expected[..=usize::from(refuses)]);
    }
}

#[tokio::test]
async fn a_certificate_for_another_key_is_rejected() {
    let chain = chain();
    let client = client(move |path, _| {
        let order = json!({
            "status": "valid", "authorizations": [], "finalize": "", "certificate": "https://ca.test/chain",
        });
        match path {
            "/chain" => Response::new(chain.clone().into()),
            _ => response(200, "", &order),
        }
    });
    let order = CertificateOrder {
        url: "https://ca.test/object".to_owned(),
        account: String::new(),
        key: Sensitive(rcgen::KeyPair::generate().unwrap().serialize_pem()),
        challenge: None,
        was_reachable: true,
        created_at: NOW,
    };
    let client = client.await;
    let completed = client.complete("a.test", &order, Box::pin(async { Ok(()) }));
    let error = completed.await.unwrap_err();
    assert_eq!(error.kind, ErrorKind::Rejected);
    assert!(error.message.contains("does not match"), "{error}");
}
