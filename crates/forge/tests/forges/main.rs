//! Tests the client against fake forges. `tests/github-api.sh` compares the fake GitHub with the
//! published description of the API.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

mod fake;
mod gitea;
mod github;
mod gitlab;
mod transport;

use shoal_forge::Forge;
use shoal_types::forge::{Author, CheckState, CommitStatus, StatusState};

const REPOSITORY: &str = "team/shop";
const COMMIT: &str = "c0ffee";

async fn assert_checks(forge: &Forge, expected: &[(&str, CheckState)]) {
    let checks = forge.checks(REPOSITORY, COMMIT).await.unwrap();
    let checks: Vec<_> = checks.iter().map(|c| (&*c.name, c.state)).collect();
    assert_eq!(checks, expected);
}

fn author(id: u64, login: &str) -> Author {
    Author {
        id,
        login: login.to_owned(),
        is_bot: false,
    }
}

fn status(state: StatusState, description: &str, link: &str) -> CommitStatus {
    CommitStatus {
        name: "shoal/shop".to_owned(),
        state,
        description: description.to_owned(),
        link: link.to_owned(),
    }
}
