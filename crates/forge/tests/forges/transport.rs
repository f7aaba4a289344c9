//! What the adapters share: pages, redirects, limits and errors.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use shoal_forge::{Forge, ForgeError, detect};
use shoal_types::forge::{
    ForgeKind::{self, GitHub, GitLab, Gitea},
    StatusState,
};

use crate::{
    COMMIT, REPOSITORY,
    fake::{Fake, TOKEN},
    github::pull,
    status,
};

const PULLS: &str = "repos/team/shop/pulls";

async fn start(kind: ForgeKind) -> Fake {
    let fake = Fake::start(kind).await;
    fake.content.lock().is_irregular = true;
    fake
}

fn pulls(count: u64) -> Value {
    (1..=count).map(pull).collect()
}

async fn count_pulls(fake: &Fake) -> Result<usize, ForgeError> {
    Ok(fake.forge.pull_requests(REPOSITORY).await?.len())
}

#[tokio::test]
async fn unchanged_pages_come_from_the_cache_with_their_links() {
    let fake = start(GitHub).await;
    fake.content.lock().page_size = Some(2);
    fake.put(PULLS, pulls(5));
    let first = fake.forge.pull_requests(REPOSITORY).await.unwrap();
    assert_eq!(first.len(), 5);
    assert_eq!(fake.forge.pull_requests(REPOSITORY).await, Ok(first));
    assert_eq!(fake.count(|request| request.status == 304), 3);
    assert_eq!(fake.count(|request| !request.has_token), 0);
}

#[tokio::test]
async fn a_new_page_behind_an_unchanged_one_is_read() {
    let fake = start(GitHub).await;
    for count in [100, 101] {
        fake.put(PULLS, pulls(count));
        assert_eq!(count_pulls(&fake).await.unwrap() as u64, count);
    }
}

#[tokio::test]
async fn a_link_to_another_origin_is_not_followed() {
    let (fake, other) = (start(GitHub).await, start(GitHub).await);
    fake.content.lock().link_origin.clone_from(&other.url);
    fake.put(PULLS, pulls(150));
    assert_eq!(count_pulls(&fake).await, Ok(150));
    assert_eq!(other.count(|_| true), 0);
}

#[tokio::test]
async fn a_redirect_to_another_origin_or_in_a_circle_is_refused() {
    let (fake, other) = (start(GitHub).await, start(GitHub).await);
    for origin in [&other.url, &fake.url] {
        let target = format!("{origin}/api/v3/{PULLS}");
        fake.answer(PULLS, 301, &[("location", &target)], json!({}));
        let result = count_pulls(&fake).await;
        assert!(matches!(result, Err(ForgeError::Malformed { .. })));
    }
    assert_eq!(other.count(|_| true), 0);
}

#[tokio::test]
async fn a_renamed_repository_is_followed_with_the_same_method() {
    let fake = start(GitHub).await;
    for (path, body) in [("pulls", pulls(1)), ("statuses/c0ffee", json!({}))] {
        let target = format!("/api/v3/repositories/1/{path}");
        let old = format!("repos/team/shop/{path}");
        fake.answer(&old, 301, &[("location", &target)], json!({}));
        fake.put(&format!("repositories/1/{path}"), body);
    }
    assert_eq!(count_pulls(&fake).await, Ok(1));
    let success = status(StatusState::Success, "Live", "");
    (fake.forge.set_status(REPOSITORY, COMMIT, &success).await).unwrap();
    assert_eq!(fake.last_body()["state"], "success");
    assert_eq!(fake.count(|request| !request.has_token), 0);
}

#[tokio::test]
async fn too_many_pages_or_bytes_are_an_error() {
    let fake = start(GitHub).await;
    fake.content.lock().page_size = Some(1);
    for body in [pulls(51), json!(" ".repeat(17 << 20))] {
        fake.put(PULLS, body);
        let result = count_pulls(&fake).await;
        assert!(matches!(result, Err(ForgeError::TooLarge { .. })));
    }
}

#[tokio::test]
async fn a_rate_limit_stops_all_requests_for_as_long_as_it_asks() {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let reset = (now + 1800).to_string();
    let reset = ("x-ratelimit-reset", reset.as_str());
    let left = |count| ("x-ratelimit-remaining", count);
    for (status, headers, message, seconds) in [
        (429, vec![("retry-after", "600"), reset], "", 600..=600),
        (403, vec![("retry-after", "600")], "", 600..=600),
        (403, vec![left("0"), reset], "", 601..=1800),
        (403, vec![left("9"), reset], "secondary rate limit", 60..=60),
        (429, vec![], "", 60..=60),
        (429, vec![("retry-after", "1e18")], "", 3600..=3600),
    ] {
        let fake = start(GitHub).await;
        fake.answer(PULLS, status, &headers, json!({"message": message}));
        let Err(ForgeError::RateLimited { retry_after }) = count_pulls(&fake).await else {
            panic!("no limit for {headers:?}");
        };
        assert!(seconds.contains(&retry_after.as_secs()), "{headers:?}");
        let later = fake.forge.account().await;
        assert!(matches!(later, Err(ForgeError::RateLimited { .. })));
        assert_eq!(fake.count(|_| true), 1);
    }
}

#[tokio::test]
async fn requests_resume_after_a_rate_limit() {
    let fake = start(GitLab).await;
    fake.answer("user", 429, &[("retry-after", "0")], json!("Retry later"));
    let retry_after = Duration::ZERO;
    let limited = fake.forge.account().await;
    assert_eq!(limited, Err(ForgeError::RateLimited { retry_after }));
    fake.put("user", json!({"id": 7, "username": "ada"}));
    assert_eq!(fake.forge.account().await.unwrap(), "ada");
}

#[tokio::test]
async fn errors_are_one_short_line_without_the_token() {
    let fake = start(GitHub).await;
    let text = format!("\u{1b}[2J\n{TOKEN} ").repeat(100);
    for status in [200, 400, 401, 403, 404, 500] {
        for body in [json!({"message": text}), json!([text]), json!(text)] {
            fake.answer(PULLS, status, &[], body);
            let error = count_pulls(&fake).await.unwrap_err();
            let shown = error.to_string();
            assert!(shown.len() < 500 && !shown.contains(char::is_control));
            assert!(!format!("{error:?}").contains(&TOKEN[..6]), "{error:?}");
        }
    }
}

#[tokio::test]
async fn names_cannot_reach_another_endpoint() {
    let fake = start(GitHub).await;
    for name in ["shop", "team/..", "../user", "team/", "team/shop/issues"] {
        let result = fake.forge.pull_requests(name).await;
        assert!(matches!(result, Err(ForgeError::Invalid(_))), "{name}");
    }
    assert_eq!(fake.count(|_| true), 0);

    fake.put("repos/a%3Fb/%252e%23%5C/pulls", pulls(0));
    assert_eq!(fake.forge.pull_requests("a?b/%2e#\\").await, Ok(Vec::new()));
}

#[test]
fn unusable_addresses_and_tokens_are_refused() {
    for (url, token) in [
        ("git.test", TOKEN),
        ("ssh://git.test", TOKEN),
        ("https://ada:password@git.test", TOKEN),
        ("https://git.test?a", TOKEN),
        ("https://git.test", ""),
        ("https://git.test", "a\nb"),
    ] {
        let result = Forge::new(Gitea, url, token);
        assert!(matches!(result, Err(ForgeError::Invalid(_))), "{url}");
    }
}

#[tokio::test]
async fn the_kind_is_detected_without_a_token() {
    let hidden = json!({"message": "Only signed in user is allowed to call APIs."});
    let unauthorized = json!({"message": "401 Unauthorized"});
    let enterprise = [("x-github-enterprise-version", "3.17.0")];
    for (kind, path, status, headers, body) in [
        (Gitea, "version", 200, &[][..], json!({"version": "1.25.5"})),
        (Gitea, "version", 403, &[], hidden),
        (GitLab, "version", 401, &[], unauthorized),
        (GitHub, "meta", 401, &enterprise, json!({})),
    ] {
        let fake = start(kind).await;
        assert_eq!(detect(&fake.url).await, Err(ForgeError::UnknownKind));
        fake.answer(path, status, headers, body);
        assert_eq!(detect(&fake.url).await, Ok(kind));
    }
}

#[tokio::test]
async fn well_known_hosts_need_no_request() {
    for (host, kind) in [
        ("github.com", GitHub),
        ("gitlab.com", GitLab),
        ("codeberg.org", Gitea),
    ] {
        assert_eq!(detect(&format!("https://{host}")).await, Ok(kind));
    }
}

#[tokio::test]
async fn calls_can_move_between_threads() {
    fn is_send(_: impl Send) {}
    let Fake { forge, url, .. } = start(GitHub).await;
    let status = status(StatusState::Pending, "", "");
    is_send(detect(&url));
    is_send(forge.account());
    is_send(forge.checks(REPOSITORY, COMMIT));
    is_send(forge.set_status(REPOSITORY, COMMIT, &status));
    is_send(forge.pull_requests(REPOSITORY));
    is_send(forge.pull_request(REPOSITORY, 1));
    is_send(forge.may_write(REPOSITORY, &crate::author(7, "ada")));
}
