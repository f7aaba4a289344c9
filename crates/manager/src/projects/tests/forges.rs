//! The previews of pull requests, and the statuses of commits.

use shoal_types::{
    Allow,
    forge::{Author, ForgeAccount, ForgeKind, PullRequest, StatusState},
    git::{GitCredentials, GitLogin},
    object::{AccessRole, Cluster, FollowedGit, Grant, Pipeline, Revision, Sensitive, Tried},
    selection::StoredFile,
    unattended::{Outcome as JobOutcome, Report as JobReport},
};

use super::*;
use crate::projects::{
    following::{edit, of},
    forge::{
        previews::{self, Trust},
        status,
    },
};

fn git() -> FollowedGit {
    let login = GitLogin {
        user: "git".to_owned(),
        password: Sensitive("password".to_owned()),
    };
    FollowedGit {
        source: "https://git.example/team/apps.git#refs/heads/main:shop"
            .parse()
            .unwrap(),
        credentials: GitCredentials {
            login: Some(login),
            ..GitCredentials::default()
        },
        grant: Grant::ADMIN,
        interval: Duration::from_secs(1),
        selection: Default::default(),
        stored: [("key".to_owned(), StoredFile::default())].into(),
        pipeline: Pipeline {
            has_previews: true,
            preview_data: "staging".to_owned(),
            ..Pipeline::default()
        },
    }
}

fn followed() -> World {
    let mut world = World::new();
    world.apply(edit(&world.state, "shop", |own| {
        own.git = Some(git());
        own.logins
            .insert("registry.example".to_owned(), Sensitive::default());
    }));
    world
}

fn pull() -> PullRequest {
    PullRequest {
        number: 7,
        is_open: true,
        is_internal: true,
        branch: "topic".to_owned(),
        base: "main".to_owned(),
        ..PullRequest::default()
    }
}

#[test]
fn a_label_vouches_for_a_bot_but_never_for_a_fork() {
    let trust = |change: fn(&mut PullRequest), label: &str| {
        let mut pull = pull();
        change(&mut pull);
        pull.labels.push(label.to_owned());
        previews::trust(&pull, &git())
    };
    let bot = |own: &mut PullRequest| {
        own.author = Author {
            is_bot: true,
            ..Author::default()
        }
    };

    assert_eq!(trust(|_| {}, "bug"), Trust::IfAuthorWrites);
    assert_eq!(
        (trust(bot, "bug"), trust(bot, "preview")),
        (Trust::No, Trust::Yes)
    );
    assert_eq!(trust(|own| own.is_internal = false, "preview"), Trust::No);
    assert_eq!(trust(|own| own.base.push('2'), "preview"), Trust::No);
}

#[test]
fn a_preview_inherits_no_access_files_or_logins() {
    let mut world = followed();
    world.apply(previews::ensure(&world.state, "shop", &pull()));

    let preview = of(&world.state, "shop-pr-7").unwrap();
    let git = preview.git.as_ref().unwrap();
    let grant = Grant {
        role: AccessRole::Deploy,
        stack: Some("shop-pr-7".to_owned()),
        allow: vec![Allow::Fork("staging".to_owned())],
    };
    assert_eq!(
        (&git.grant, git.source.reference.as_str()),
        (&grant, "refs/heads/topic")
    );
    assert!(git.stored.is_empty() && preview.logins.is_empty() && !git.pipeline.has_previews);
    assert!(previews::ensure(&world.state, "shop", &pull()).is_empty());
}

#[test]
fn a_preview_ends_when_its_project_follows_another_repository() {
    for (source, is_orphan) in [
        ("git@git.example:team/apps#refs/heads/main:shop", false),
        ("https://git.example/team/other.git", true),
        ("https://elsewhere.example/team/apps.git", true),
    ] {
        let mut world = followed();
        let mut cluster = Box::new(Cluster::clone(world.state.cluster().unwrap()));
        cluster.extensions.forges.push(ForgeAccount {
            kind: ForgeKind::Gitea,
            url: "https://git.example".to_owned(),
            token: Sensitive::default(),
            login: String::new(),
        });
        let version = cluster.meta.version;
        world.apply([Change::UpdateCluster { version, cluster }]);
        world.apply(previews::ensure(&world.state, "shop", &pull()));
        world.apply(edit(&world.state, "shop", |own| {
            own.git.as_mut().unwrap().source = source.parse().unwrap();
        }));

        let preview = of(&world.state, "shop-pr-7").unwrap();
        let update = previews::ensure(&world.state, "shop", &pull());
        assert_eq!(
            (
                previews::is_orphan(&world.state, preview),
                update.is_empty()
            ),
            (is_orphan, is_orphan),
            "{source}"
        );
    }
}

#[test]
fn a_permanent_project_with_the_name_of_a_preview_is_left_alone() {
    let mut world = followed();
    world.apply(previews::ensure(&world.state, "shop", &pull()));
    let service = world.service("shop-pr-7_db", 1, |_| {});

    world.apply(previews::remove(&world.state, "shop-pr-7"));
    assert!(world.state.service(&service).is_some());
    assert_eq!(of(&world.state, "shop-pr-7"), None);
    assert!(previews::ensure(&world.state, "shop", &pull()).is_empty());
}

#[test]
fn each_status_is_posted_once_and_none_stays_pending() {
    let world = followed();
    let mut following = of(&world.state, "shop").unwrap().clone();
    let mut post = |commit: &str, outcome| {
        following.last_commit = Some(Tried {
            revision: Revision::Commit(commit.to_owned()),
            same_until: commit.to_owned(),
            accept: Vec::new(),
            carry_data: false,
            started_at: world.now,
            ended_at: world.now,
            report: JobReport {
                outcome,
                error: "a password".to_owned(),
                ..JobReport::default()
            },
        });
        let missing = status::missing(&world.state, "shop", &following);
        assert!(!format!("{missing:?}").contains("password"));
        status::record(&mut following, &missing);
        missing
            .into_values()
            .map(|own| own.state)
            .collect::<Vec<_>>()
    };

    assert_eq!(post("a", JobOutcome::Hazard), [StatusState::Pending]);
    assert_eq!(post("a", JobOutcome::Hazard), []);
    assert_eq!(
        post("b", JobOutcome::Deployed),
        [StatusState::Failure, StatusState::Success]
    );
    assert_eq!(post("b", JobOutcome::Deployed), []);
    assert_eq!(post("c", JobOutcome::Failed), [StatusState::Failure]);
}
