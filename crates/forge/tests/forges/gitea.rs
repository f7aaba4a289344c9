//! The answers are those of Gitea 1.25, without the fields that are not read.

use serde_json::{Value, json};
use shoal_types::forge::{
    CheckState::{Failed, Neutral, Passed, Pending},
    ForgeKind,
};

use crate::{REPOSITORY, assert_checks, fake::Fake};

#[tokio::test]
async fn the_newest_status_of_each_context_counts() {
    let fake = Fake::start(ForgeKind::Gitea).await;
    let statuses = [
        (6, "a", "success"),
        (1, "a", "failure"),
        (2, "b", "warning"),
        (3, "c", "skipped"),
        (4, "d", "error"),
        (5, "e", "pending"),
    ];
    let statuses = statuses.map(|(id, name, s)| json!({"id": id, "context": name, "status": s}));
    fake.put("repos/team/shop/commits/c0ffee/statuses", json!(statuses));
    let expected = [
        ("a", Passed),
        ("b", Neutral),
        ("c", Neutral),
        ("d", Failed),
        ("e", Pending),
    ];
    assert_checks(&fake.forge, &expected).await;
}

#[tokio::test]
async fn only_a_branch_of_the_repository_itself_is_internal() {
    let fake = Fake::start(ForgeKind::Gitea).await;
    let branch = |label, name, repo| json!({"label": label, "ref": name, "repo": repo});
    for (head, is_internal) in [
        (branch("topic", "topic", json!({"id": 1})), true),
        (branch("topic", "topic", json!({"id": 2})), false),
        (branch("topic", "refs/pull/1/head", Value::Null), false),
        // These were pushed to `refs/for/main/topic`.
        (branch("", "ada/topic", json!({"id": 1})), false),
        (branch("", "refs/pull/1/head", json!({"id": 1})), false),
    ] {
        let pull = json!({
            "number": 1, "state": "open", "labels": [], "user": {"id": -1, "login": "Ghost"},
            "head": head, "base": branch("main", "main", json!({"id": 1})),
        });
        fake.put("repos/team/shop/pulls/1", pull);
        let pull = fake.forge.pull_request(REPOSITORY, 1).await.unwrap();
        assert_eq!(pull.is_internal, is_internal, "{head}");
    }
}
