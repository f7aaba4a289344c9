use serde_json::{Value, json};
use shoal_forge::ForgeError;
use shoal_types::forge::{
    CheckState::{Failed, Neutral, Passed, Pending},
    ForgeKind, PullRequest, StatusState,
};

use crate::{COMMIT, REPOSITORY, assert_checks, author, fake::Fake, status};

const CHECK_RUNS: &str = "repos/team/shop/commits/c0ffee/check-runs";
const STATUSES: &str = "repos/team/shop/commits/c0ffee/status";
const RUNS: &str = "repos/team/shop/actions/runs";
const NO_PERMISSION: &str = "Resource not accessible by personal access token";

fn list(key: &str, entries: Vec<Value>) -> Value {
    json!({"total_count": entries.len(), key: entries})
}

/// `state` is a conclusion, or the status of something unfinished.
fn with_state(mut value: Value, state: &str) -> Value {
    let is_done = !matches!(state, "queued" | "in_progress" | "waiting");
    value["status"] = json!(if is_done { "completed" } else { state });
    value["conclusion"] = json!(is_done.then_some(state));
    value
}

/// The run's check suite has the same ID as the run.
fn run(id: u64, workflow: u64, state: &str) -> Value {
    let run = json!({
        "id": id, "check_suite_id": id, "workflow_id": workflow, "name": format!("flow{workflow}"),
        "path": ".github/workflows/ci.yml", "event": "push", "head_branch": "main",
        "head_repository": {"id": 1}, "run_started_at": "2026-01-01T10:00:00Z",
    });
    with_state(run, state)
}

fn job(name: &str, state: &str) -> Value {
    with_state(json!({"name": name}), state)
}

fn check_run(suite: u64, name: &str, state: &str) -> Value {
    with_state(json!({"name": name, "check_suite": {"id": suite}}), state)
}

pub(crate) fn pull(number: u64) -> Value {
    json!({
        "number": number, "state": "open", "labels": [{"name": "preview"}],
        "head": {"ref": "topic", "repo": {"id": 1}}, "base": {"ref": "main", "repo": {"id": 1}},
        "user": {"id": 7, "login": "ada", "type": "User"},
    })
}

async fn github(runs: Vec<Value>, check_runs: Vec<Value>) -> Fake {
    let fake = Fake::start(ForgeKind::GitHub).await;
    fake.put(RUNS, list("workflow_runs", runs));
    fake.put(CHECK_RUNS, list("check_runs", check_runs));
    fake.put(STATUSES, list("statuses", Vec::new()));
    fake
}

#[tokio::test]
async fn checks_are_the_check_runs_and_foreign_statuses_of_all_pages() {
    let states = [
        "action_required",
        "cancelled",
        "neutral",
        "queued",
        "skipped",
        "success",
        "timed_out",
    ];
    let fake = github(Vec::new(), states.map(|s| check_run(1, s, s)).into()).await;
    let statuses = [
        ("shoal/shop", "pending"),
        ("a", "success"),
        ("b", "pending"),
        ("c", "error"),
    ];
    let statuses = statuses.map(|(context, state)| json!({"context": context, "state": state}));
    fake.put(STATUSES, list("statuses", statuses.into()));
    fake.content.lock().page_size = Some(2);

    let expected = [
        ("a", Passed),
        ("action_required", Failed),
        ("b", Pending),
        ("c", Failed),
        ("cancelled", Failed),
        ("neutral", Neutral),
        ("queued", Pending),
        ("skipped", Neutral),
        ("success", Passed),
        ("timed_out", Failed),
    ];
    assert_checks(&fake.forge, &expected).await;
}

#[tokio::test]
async fn an_unknown_conclusion_has_failed() {
    let fake = github(Vec::new(), vec![check_run(1, "test", "novel")]).await;
    fake.content.lock().is_irregular = true;
    assert_checks(&fake.forge, &[("test", Failed)]).await;
}

#[tokio::test]
async fn jobs_of_two_workflows_can_have_the_same_name() {
    let fake = github(
        vec![run(1, 1, "failure"), run(2, 2, "success")],
        vec![
            check_run(1, "test", "failure"),
            check_run(2, "test", "success"),
        ],
    );
    assert_checks(
        &fake.await.forge,
        &[("flow2", Passed), ("test", Passed), ("test", Failed)],
    )
    .await;
}

#[tokio::test]
async fn only_the_run_of_a_workflow_that_started_last_counts() {
    let fake = github(
        vec![run(2, 1, "success"), run(1, 1, "cancelled")],
        vec![
            check_run(2, "test", "success"),
            check_run(1, "test", "cancelled"),
        ],
    );
    let fake = fake.await;
    assert_checks(&fake.forge, &[("flow1", Passed), ("test", Passed)]).await;

    let mut rerun = run(1, 1, "in_progress");
    rerun["run_started_at"] = json!("2026-01-01T11:00:00Z");
    let runs = vec![run(2, 1, "success"), rerun];
    fake.put(RUNS, list("workflow_runs", runs));
    let jobs = vec![
        check_run(2, "test", "success"),
        check_run(1, "test", "queued"),
    ];
    fake.put(CHECK_RUNS, list("check_runs", jobs));
    assert_checks(&fake.forge, &[("test", Pending)]).await;
}

#[tokio::test]
async fn a_skipped_run_or_another_event_does_not_hide_a_failure() {
    let mut nightly = run(3, 1, "success");
    nightly["event"] = json!("schedule");
    let fake = github(
        vec![nightly, run(2, 1, "skipped"), run(1, 1, "failure")],
        vec![
            check_run(3, "test", "success"),
            check_run(2, "test", "skipped"),
            check_run(1, "test", "failure"),
        ],
    );
    assert_checks(
        &fake.await.forge,
        &[("flow1", Passed), ("test", Passed), ("test", Failed)],
    )
    .await;
}

#[tokio::test]
async fn a_run_counts_itself_if_its_jobs_do_not_show_its_state() {
    let runs = vec![
        run(1, 1, "queued"),
        run(2, 2, "startup_failure"),
        run(3, 3, "in_progress"),
    ];
    let fake = github(runs, vec![check_run(3, "test", "success")]).await;
    let expected = [
        ("flow1", Pending),
        ("flow2", Failed),
        ("flow3", Pending),
        ("test", Passed),
    ];
    assert_checks(&fake.forge, &expected).await;

    fake.fail(CHECK_RUNS, 403, NO_PERMISSION);
    for (id, jobs) in [(1, vec![]), (2, vec![]), (3, vec![job("test", "success")])] {
        fake.put(&format!("{RUNS}/{id}/jobs"), list("jobs", jobs));
    }
    assert_checks(&fake.forge, &expected).await;
}

#[tokio::test]
async fn a_fine_grained_token_asks_for_check_runs_only_once() {
    let fake = github(vec![run(2, 1, "failure"), run(1, 1, "success")], Vec::new()).await;
    fake.fail(CHECK_RUNS, 403, NO_PERMISSION);
    let jobs = format!("{RUNS}/2/jobs");
    fake.put(&jobs, list("jobs", vec![job("test", "failure")]));
    assert_checks(&fake.forge, &[("test", Failed)]).await;

    fake.put(RUNS, list("workflow_runs", vec![run(2, 1, "success")]));
    fake.put(&jobs, list("jobs", vec![job("test", "success")]));
    assert_checks(&fake.forge, &[("flow1", Passed), ("test", Passed)]).await;
    assert_eq!(fake.count(|request| request.path == CHECK_RUNS), 1);
}

#[tokio::test]
async fn a_token_needs_either_check_runs_or_actions() {
    let fake = github(Vec::new(), vec![check_run(1, "test", "success")]).await;
    fake.fail(RUNS, 403, NO_PERMISSION);
    assert_checks(&fake.forge, &[("test", Passed)]).await;

    fake.fail(CHECK_RUNS, 403, NO_PERMISSION);
    let error = fake.forge.checks(REPOSITORY, COMMIT).await.unwrap_err();
    assert!(error.to_string().contains("Actions (read)"), "{error}");
}

#[tokio::test]
async fn a_failure_of_any_source_fails_the_whole_list() {
    for path in [RUNS, CHECK_RUNS, STATUSES] {
        for status in [403, 502] {
            let fake = github(Vec::new(), Vec::new()).await;
            fake.fail(path, status, "try later");
            let checks = fake.forge.checks(REPOSITORY, COMMIT).await;
            assert!(checks.is_err(), "{path} {status}");
        }
    }
}

#[tokio::test]
async fn a_list_of_runs_that_github_may_have_cut_is_an_error() {
    let runs = (0..1000).map(|id| run(id, 1, "success"));
    let fake = github(runs.collect(), Vec::new()).await;
    let checks = fake.forge.checks(REPOSITORY, COMMIT).await;
    assert!(matches!(checks, Err(ForgeError::TooLarge { .. })));
}

#[tokio::test]
async fn a_status_fits_the_limits_of_github() {
    let fake = Fake::start(ForgeKind::GitHub).await;
    fake.answer("repos/team/shop/statuses/c0ffee", 201, &[], json!({}));
    let long = status(StatusState::Failure, &format!("🐟{}", "é".repeat(200)), "");
    (fake.forge.set_status(REPOSITORY, COMMIT, &long).await).unwrap();
    let description = format!("?{}…", "é".repeat(138));
    assert_eq!(
        fake.last_body(),
        json!({"context": "shoal/shop", "state": "failure", "description": description})
    );

    let linked = status(StatusState::Success, "Live", "https://shop.test");
    (fake.forge.set_status(REPOSITORY, COMMIT, &linked).await).unwrap();
    assert_eq!(fake.last_body()["target_url"], "https://shop.test");
}

#[tokio::test]
async fn forks_deleted_repositories_and_bots_are_recognised() {
    let fake = Fake::start(ForgeKind::GitHub).await;
    let mut pulls = [1, 2, 3, 4, 5].map(pull);
    pulls[1]["head"]["repo"]["id"] = json!(2);
    pulls[2]["head"]["repo"] = Value::Null;
    pulls[3]["user"] = json!({"id": 8, "login": "renovate[bot]", "type": "Bot"});
    pulls[4]["user"] = Value::Null;
    fake.put("repos/team/shop/pulls", json!(pulls));

    let pulls = fake.forge.pull_requests(REPOSITORY).await.unwrap();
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
    let of_deleted = fake.forge.may_write(REPOSITORY, &pulls[4].author).await;
    assert_eq!(of_deleted, Ok(false));
}

#[tokio::test]
async fn a_missing_pull_request_is_an_error_and_not_a_closed_one() {
    let fake = Fake::start(ForgeKind::GitHub).await;
    let mut closed = pull(1);
    closed["state"] = json!("closed");
    fake.put("repos/team/shop/pulls/1", closed);
    let closed = fake.forge.pull_request(REPOSITORY, 1).await.unwrap();
    assert!(!closed.is_open);
    let missing = fake.forge.pull_request(REPOSITORY, 2).await;
    assert!(matches!(missing, Err(ForgeError::NotFound { .. })));
}

#[tokio::test]
async fn write_access_needs_the_role_and_the_same_account() {
    let fake = Fake::start(ForgeKind::GitHub).await;
    let path = "repos/team/shop/collaborators/ada%5Bbot%5D/permission";
    let ada = author(7, "ada[bot]");
    for (permission, id, expected) in [
        ("admin", 7, true),
        ("write", 7, true),
        ("read", 7, false),
        ("none", 7, false),
        ("write", 8, false),
    ] {
        let user = json!({"id": id, "login": ada.login});
        fake.put(path, json!({"permission": permission, "user": user}));
        assert_eq!(fake.forge.may_write(REPOSITORY, &ada).await, Ok(expected));
    }

    fake.fail(path, 403, "Must have push access");
    let error = fake.forge.may_write(REPOSITORY, &ada).await.unwrap_err();
    assert!(error.to_string().contains("write access"), "{error}");
}

#[tokio::test]
async fn a_valid_token_need_not_read_its_user() {
    let fake = Fake::start(ForgeKind::GitHub).await;
    fake.put("user", json!({"id": 7, "login": "ada", "type": "User"}));
    assert_eq!(fake.forge.account().await.unwrap(), "ada");
    fake.fail("user", 403, "Resource not accessible by integration");
    assert_eq!(fake.forge.account().await.unwrap(), "");
    fake.fail("user", 403, "Your account was suspended");
    assert!(fake.forge.account().await.is_err());
    fake.fail("user", 401, "Bad credentials");
    assert_eq!(fake.forge.account().await, Err(ForgeError::BadToken));
}

/// Half of the repositories need the fallback, which takes one request more.
#[tokio::test]
async fn only_the_first_of_unchanged_polls_of_100_repositories_counts_against_the_rate_limit() {
    let fake = Fake::start(ForgeKind::GitHub).await;
    let names: Vec<_> = (0..100).map(|n| format!("team/shop{n}")).collect();
    for (index, name) in names.iter().enumerate() {
        let put = |path: &str, body| fake.put(&format!("repos/{name}/{path}"), body);
        put("pulls", json!([pull(1)]));
        put("commits/c0ffee/status", list("statuses", Vec::new()));
        let runs = vec![run(1, 1, "success")];
        put("actions/runs", list("workflow_runs", runs));
        let check_runs = format!("repos/{name}/commits/c0ffee/check-runs");
        if index % 2 == 0 {
            let jobs = vec![check_run(1, "test", "success")];
            fake.put(&check_runs, list("check_runs", jobs));
        } else {
            fake.fail(&check_runs, 403, NO_PERMISSION);
            let jobs = vec![job("test", "success")];
            put("actions/runs/1/jobs", list("jobs", jobs));
        }
    }

    for _ in 0..3 {
        for name in &names {
            assert_eq!(fake.forge.pull_requests(name).await.unwrap().len(), 1);
            assert_eq!(fake.forge.checks(name, COMMIT).await.unwrap().len(), 2);
        }
        assert_eq!(fake.count(|request| request.status != 304), 450);
    }
}
