use serde_json::{Value, json};
use shoal_forge::ForgeError;
use shoal_types::forge::{
    CheckState::{Failed, Neutral, Passed, Pending},
    ForgeKind, PullRequest, StatusState,
};

use crate::{COMMIT, REPOSITORY, assert_checks, author, fake::Fake, status};

const STATUSES: &str = "projects/team%2Fshop/repository/commits/c0ffee/statuses";

fn job(id: u64, name: &str, status: &str) -> Value {
    json!({"id": id, "name": name, "ref": "main", "status": status, "allow_failure": false})
}

fn merge(number: u64) -> Value {
    json!({
        "iid": number, "state": "opened", "source_project_id": 1, "target_project_id": 1,
        "source_branch": "topic", "target_branch": "main", "labels": ["preview"],
        "author": {"id": 7, "username": "ada"},
    })
}

#[tokio::test]
async fn a_job_that_may_fail_does_not_block_once_it_has_ended() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    for (status, required, optional) in [
        ("success", Passed, Passed),
        ("created", Pending, Pending),
        ("running", Pending, Pending),
        ("manual", Pending, Neutral),
        ("skipped", Neutral, Neutral),
        ("failed", Failed, Neutral),
        ("canceled", Failed, Neutral),
        ("novel", Failed, Failed),
    ] {
        let mut jobs = [job(1, "a", status), job(2, "b", status)];
        jobs[1]["allow_failure"] = json!(true);
        fake.put(STATUSES, json!(jobs));
        assert_checks(&fake.forge, &[("a", required), ("b", optional)]).await;
    }
}

#[tokio::test]
async fn the_newest_job_of_each_name_and_ref_counts() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    let mut jobs = [
        job(1, "lint", "failed"),
        job(2, "test", "failed"),
        job(3, "shoal/shop", "pending"),
        job(4, "lint", "success"),
        job(5, "test", "success"),
    ];
    jobs[4]["ref"] = json!("refs/merge-requests/1/head");
    fake.put(STATUSES, json!(jobs));
    fake.content.lock().page_size = Some(2);
    let expected = [("lint", Passed), ("test", Passed), ("test", Failed)];
    assert_checks(&fake.forge, &expected).await;
}

#[tokio::test]
async fn a_repeated_state_is_the_only_bad_request_that_succeeds() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    let path = "projects/team%2Fshop/statuses/c0ffee";
    let pending = status(StatusState::Pending, "Deploying", "https://shop.test");
    let post = || fake.forge.set_status(REPOSITORY, COMMIT, &pending);
    let repeated = "Cannot transition status via :enqueue from :pending";
    fake.fail(path, 400, repeated);
    assert_eq!(post().await, Ok(()));

    let invalid = json!({"message": {"target_url": ["is blocked"]}});
    fake.answer(path, 400, &[], invalid);
    let error = post().await.unwrap_err();
    assert!(error.to_string().contains("is blocked"), "{error}");
}

#[tokio::test]
async fn a_status_fits_the_limits_of_gitlab() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    fake.answer("projects/team%2Fshop/statuses/c0ffee", 201, &[], json!({}));
    let long = "a".repeat(300);
    let failure = status(StatusState::Failure, &long, &long);
    (fake.forge.set_status(REPOSITORY, COMMIT, &failure).await).unwrap();
    let description = format!("{}…", &long[..254]);
    assert_eq!(
        fake.last_body(),
        json!({"name": "shoal/shop", "state": "failed", "description": description})
    );
}

#[tokio::test]
async fn forks_deleted_projects_and_bots_are_recognised_in_a_subgroup() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    let mut merges = [1, 2, 3, 4].map(merge);
    merges[1]["source_project_id"] = json!(2);
    merges[2]["source_project_id"] = Value::Null;
    merges[3]["author"]["username"] = json!("project_1_bot_4ffca233");
    fake.put("projects/group%2Fsub%2Fshop/merge_requests", json!(merges));
    fake.content.lock().page_size = Some(3);

    let pulls = fake.forge.pull_requests("group/sub/shop").await.unwrap();
    let first = PullRequest {
        number: 1,
        is_open: true,
        is_internal: true,
        branch: "topic".to_owned(),
        base: "main".to_owned(),
        author: author(7, "ada"),
        labels: vec!["preview".to_owned()],
    };
    assert_eq!(pulls[0], first);
    assert!(!pulls[1].is_internal && !pulls[2].is_internal);
    assert!(pulls[3].author.is_bot);
}

#[tokio::test]
async fn a_merge_request_is_open_until_it_is_closed_or_merged() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    for (state, is_open) in [("locked", true), ("closed", false), ("merged", false)] {
        let mut merge = merge(1);
        merge["state"] = json!(state);
        fake.put("projects/team%2Fshop/merge_requests/1", merge);
        let pull = fake.forge.pull_request(REPOSITORY, 1).await.unwrap();
        assert_eq!(pull.is_open, is_open, "{state}");
    }
}

#[tokio::test]
async fn active_developers_may_write() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    let (path, ada) = ("projects/team%2Fshop/members/all/7", author(7, "ada"));
    let ask = || fake.forge.may_write(REPOSITORY, &ada);
    for (level, state, expected) in [
        (30, "active", true),
        (20, "active", false),
        (50, "blocked", false),
    ] {
        fake.put(path, json!({"access_level": level, "state": state}));
        assert_eq!(ask().await, Ok(expected));
    }

    fake.fail(path, 404, "404 Not found");
    assert_eq!(ask().await, Ok(false));
    fake.fail(path, 404, "404 Project Not Found");
    assert!(matches!(ask().await, Err(ForgeError::NotFound { .. })));
}

#[tokio::test]
async fn a_valid_token_need_not_read_its_user() {
    let fake = Fake::start(ForgeKind::GitLab).await;
    fake.put("user", json!({"id": 7, "username": "ada"}));
    assert_eq!(fake.forge.account().await.unwrap(), "ada");
    fake.answer("user", 403, &[], json!({"error": "insufficient_scope"}));
    assert_eq!(fake.forge.account().await.unwrap(), "");
}
