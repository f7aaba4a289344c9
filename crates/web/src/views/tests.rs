//! Renders every view from one sample swarm.

use shoal_api_types::wire::{self, Condition};
use shoal_types::{Timestamp, object::AccessRole};

use super::*;
use crate::{
    job::{Job, Operation, Reply, Review, Step},
    location::{Location, View},
};

const HOSTILE: &str = r#""'><img src=x onerror=alert(1)>"#;

fn at(seconds: i64) -> wire::Time {
    Timestamp::from_unix(1_800_000_000 + seconds, 0).into()
}

/// A swarm with one object of each kind, in which every free-text field is `text`.
fn sample(text: &str) -> Data {
    let text = || text.to_owned();
    let node = || wire::VolumeNode {
        id: text(),
        hostname: text(),
    };
    let overview = wire::Overview {
        now: at(0),
        total: 1,
        cluster: text(),
        maintenance: vec![wire::Maintenance {
            stack: text(),
            message: text(),
            ..Default::default()
        }],
        problems: vec![wire::Problem {
            kind: text(),
            severity: text().as_str().into(),
            object_type: "service".into(),
            object: text(),
            message: text(),
            command: text(),
            ..Default::default()
        }],
        stacks: vec![wire::StackRow {
            name: text(),
            fork_of: text(),
            expires_at: at(60),
            ..Default::default()
        }],
        services: vec![wire::ServiceRow {
            id: text(),
            name: text(),
            stack: text(),
            image: text(),
            mode: "replicated".into(),
            desired_tasks: 4,
            updated_tasks: 1,
            can_roll_back: true,
            update: Some(wire::UpdateStatus {
                state: "paused".into(),
                message: text(),
                ..Default::default()
            }),
            ports: vec![text()],
            urls: vec![format!("https://{}", text())],
            ..Default::default()
        }],
        tasks: vec![wire::TaskRow {
            id: text(),
            name: text(),
            service: text(),
            node: text(),
            image: text(),
            state: "running".into(),
            error: text(),
            container_id: text(),
            ..Default::default()
        }],
        nodes: vec![wire::NodeRow {
            id: text(),
            hostname: text(),
            addr: text(),
            engine_version: text(),
            availability: "active".into(),
            ..Default::default()
        }],
        routes: vec![wire::Route {
            url: format!("javascript:{}", text()),
            redirect: text(),
            service: text(),
            reasons: vec![text()],
            ..Default::default()
        }],
        volumes: vec![wire::SwarmVolume {
            name: text(),
            copies: vec![wire::VolumeCopy {
                has_service_data: true,
                node: node(),
                kind: text(),
            }],
            services: vec![text()],
            moving: Some(wire::VolumeMove {
                to: node(),
                phase: text().as_str().into(),
            }),
            move_error: text(),
            backup_state: text(),
            replicas: vec![wire::VolumeReplica {
                node: node(),
                state: text(),
                error: text(),
                ..Default::default()
            }],
            ..Default::default()
        }],
        runs: vec![wire::RunRow {
            service: text(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let attributes = ["name", "error", "image.new"].map(|key| (key.to_owned(), text()));
    let event = wire::Event {
        kind: "service".into(),
        action: text(),
        actor: wire::Actor {
            id: text(),
            attributes: attributes.into(),
        },
        ..Default::default()
    };
    let history = wire::UsageHistory {
        step_seconds: 10,
        points: vec![wire::UsagePoint {
            time: at(-5),
            ..Default::default()
        }],
        missing_nodes: vec![text()],
    };
    let entry = wire::DeploymentEntry {
        id: "7".into(),
        user: text(),
        commit: Some(wire::DeploymentCommit {
            hash: text(),
            subject: text(),
            author: text(),
            is_dirty: true,
            time: None,
        }),
        is_restorable: true,
        changes: vec![text()],
        error: text(),
        migrations: vec![wire::MigrationOutput {
            service: text(),
            output: text(),
        }],
        ..Default::default()
    };
    Data {
        overview,
        details: Details {
            scopes: vec![(text(), text())],
            deployments: Some(Ok(wire::DeploymentHistory {
                active: None,
                events: vec![wire::ProjectEvent {
                    by: text(),
                    text: text(),
                    ..wire::ProjectEvent::default()
                }],
                entries: vec![entry],
                is_partial: false,
                modified: vec![text()],
            })),
            follow: Some(following(&text())),
            requests: Some(Ok(wire::ProjectRequests {
                paths: vec![wire::PathRequests {
                    service: text(),
                    path: text(),
                    ..Default::default()
                }],
                failed: vec![wire::RequestSample {
                    service: text(),
                    path: text(),
                    id: text(),
                    ..Default::default()
                }],
                missing: vec![text()],
                ..Default::default()
            })),
            variables: [(text(), true)].into(),
            pending_variables: [text()].into(),
            reverted: vec![text()],
            restore: Some(wire::ProjectRestoreStatus {
                point: text(),
                error: text(),
                undo: text(),
                ..Default::default()
            }),
        },
        points: Some(Ok(super::Points::Plan(crate::deployer::RestorePlan {
            hazards: vec![(text(), text())],
            plan: wire::ProjectRestorePlan {
                point: wire::RestorePoint {
                    id: text(),
                    ..Default::default()
                },
                changes: vec![text()],
                ..Default::default()
            },
        }))),
        history: Some(history),
        events: [event].into(),
        operations: vec![
            Operation {
                id: text(),
                owner: wire::Identity::default(),
                job: Job::Stop,
                target: text(),
                command: text(),
                started_at: at(0),
                lines: [text()].into(),
                progress: [(text(), text())].into(),
                result: Some(Err(text())),
            }
            .into(),
        ],
        team: wire::Team {
            members: vec![wire::Member {
                spec: wire::MemberSpec {
                    name: text(),
                    stack: text(),
                    ..Default::default()
                },
                creator: text(),
                ..Default::default()
            }],
            ..Default::default()
        },
        tokens: vec![wire::Token {
            creator: text(),
            ..Default::default()
        }],
        alerts: vec![wire::Alert {
            name: text(),
            error: text(),
            ..Default::default()
        }],
    }
}

fn following(text: &str) -> wire::FollowStatus {
    let text = || text.to_owned();
    let result = |outcome| wire::UpdateResult {
        revision: text(),
        outcome,
        error: text(),
        output: text(),
        hazards: [(text(), text())].into(),
        ..Default::default()
    };
    wire::FollowStatus {
        phase: wire::FollowPhase::Paused,
        reason: text(),
        git: Some(wire::FollowRequest {
            source: text(),
            ..Default::default()
        }),
        waiting_images: [(text(), text())].into(),
        last_commit: Some(result(wire::UpdateOutcome::Hazard)),
        last_images: Some(result(wire::UpdateOutcome::RehearsalFailed)),
        ..Default::default()
    }
}

fn frame(location: Location, role: AccessRole) -> Frame {
    let viewer = wire::Identity {
        name: location.name.clone(),
        role,
        can_exec: role == AccessRole::Admin,
        ..Default::default()
    };
    Frame {
        location,
        viewer,
        context: String::new(),
    }
}

fn render(location: Location, role: AccessRole, data: Data) -> String {
    document(&frame(location, role), &Page::Loaded(Box::new(data))).into_string()
}

#[test]
fn hostile_text_stays_text_and_nothing_is_inline() {
    let pages = View::ALL.iter().map(|&view| {
        let location = Location {
            task: HOSTILE.into(),
            search: HOSTILE.into(),
            sort: HOSTILE.into(),
            item: HOSTILE.into(),
            job: Some(Job::SetVariable),
            ..view.of(HOSTILE)
        };
        render(location, AccessRole::Admin, sample(HOSTILE))
    });
    let mut pages: Vec<_> = pages.collect();
    let text = || HOSTILE.to_owned();
    let reply = Reply {
        keys: wire::FollowKeys {
            forge: String::new(),
            deploy_key: text(),
            host_key: text(),
            fingerprint: text(),
        },
        lacks: wire::UpdateResult {
            missing: vec![text()],
            missing_env_files: vec![text()],
            missing_variables: [(text(), true)].into(),
            ..Default::default()
        },
        error: Some((400, text())),
        leftovers: text(),
        kept: Vec::new(),
        step: Step::Review(Review {
            lines: vec![text()],
            hazards: vec![(text(), text())],
            notes: vec![text()],
            command: text(),
            deletes_data: true,
            basis: None,
            digest: text(),
        }),
    };
    for job in Job::ALL {
        pages.push(render(job.of(HOSTILE), AccessRole::Admin, sample(HOSTILE)));
        pages.push(super::reply(*job, HOSTILE, &reply).into_string());
    }
    let line = LogLine {
        task: HOSTILE.into(),
        text: HOSTILE.into(),
        ..Default::default()
    };
    let error = Page::Error {
        status: 500,
        message: HOSTILE.into(),
    };
    let others = [
        log_line(&line),
        notice(false, HOSTILE),
        sign_in(SignIn::Token {
            provider: None,
            error: Some(HOSTILE),
        }),
        body(&Frame::default(), &error),
    ];
    pages.extend(others.map(maud::Markup::into_string));
    for page in pages {
        assert!(page.contains("&quot;'&gt;&lt;img src=x"), "{page}");
        assert!(!page.contains("Not found"), "{page}");
        for forbidden in [
            "<img src=x",
            "href=\"javascript:",
            "href=\"/",
            " style=",
            "<style",
        ] {
            assert!(!page.contains(forbidden), "{forbidden} in {page}");
        }
    }
}

#[test]
fn a_viewer_is_offered_only_the_actions_of_its_role() {
    for (role, expected) in [
        (AccessRole::Discover, &[][..]),
        (AccessRole::Read, &["logs?"]),
        (
            AccessRole::Deploy,
            &["logs?", "service scale", "--force", "service rollback"],
        ),
        (
            AccessRole::Admin,
            &[
                "logs?",
                "service scale",
                "--force",
                "service rollback",
                "shell?",
                "availability drain",
            ],
        ),
    ] {
        let pages =
            [View::Service, View::Nodes].map(|view| render(view.of("web"), role, sample("web")));
        let pages = pages.concat();
        let mut offered = vec![
            "logs?",
            "service scale",
            "--force",
            "service rollback",
            "shell?",
            "availability drain",
        ];
        offered.retain(|action| pages.contains(action));
        assert_eq!(offered, expected, "{role}");
    }
}

#[test]
fn a_view_without_rows_says_why() {
    for &view in View::ALL {
        let page = render(view.of("web"), AccessRole::Admin, Data::default());
        assert!(page.contains("empty") && !page.contains("<table"), "{page}");
    }
    let search = Location {
        search: "db".into(),
        ..View::Services.list()
    };
    assert!(render(search, AccessRole::Read, Data::default()).contains("No row contains “db”"));
}

#[test]
fn paging_keeps_the_search_and_sorting_returns_to_the_first_page() {
    let mut data = sample("web");
    data.overview.total = 250;
    let location = Location {
        search: "w".into(),
        sort: "cpu".into(),
        page: 1,
        ..View::Services.list()
    };
    let page = render(location, AccessRole::Read, data);
    for expected in [
        "101–200 of 250",
        r#"href="services?q=w&amp;sort=cpu" rel="prev""#,
        r#"href="services?q=w&amp;sort=cpu&amp;page=2" rel="next""#,
        r#"aria-sort="descending"><a href="services?q=w&amp;sort=-cpu">"#,
    ] {
        assert!(page.contains(expected), "{expected} in {page}");
    }
}

#[test]
fn a_rollout_shows_its_progress_until_it_completes() {
    let page = |state: &str| {
        let mut data = sample("web");
        let service = &mut data.overview.services[0];
        service.condition = Condition::Changing;
        service.update.get_or_insert_default().state = state.into();
        render(View::Service.of("web"), AccessRole::Read, data)
    };
    assert!(page("updating").contains("1 of 4 tasks up to date"));
    assert!(page("updating").contains(r#"width="25%""#));
    assert!(!page("completed").contains("up to date"));
}

#[test]
fn the_steps_of_a_start_are_listed_only_with_an_error() {
    let mut event = wire::Event {
        kind: "task".into(),
        action: "pending".into(),
        ..Default::default()
    };
    assert!(!is_listed(&event));
    event
        .actor
        .attributes
        .insert("error".into(), "no suitable node".into());
    assert!(is_listed(&event));
}

#[test]
fn only_deployers_are_offered_a_rollback_of_the_stack() {
    for (role, is_offered) in [(AccessRole::Read, false), (AccessRole::Deploy, true)] {
        let page = render(View::Stack.of("shop"), role, sample("shop"));
        assert_eq!(
            page.contains("job=roll-back&amp;name=shop&amp;item=7"),
            is_offered
        );
    }
}

#[test]
fn an_outage_is_shown_before_it_is_a_problem() {
    for view in [View::Overview, View::Stack, View::Service] {
        let mut data = sample("web");
        data.overview.problems.clear();
        data.overview.services[0].outage = "its node is down".into();

        let page = render(view.of("web"), AccessRole::Read, data);
        assert!(page.contains("its node is down") && page.contains(">Down<"));
        assert!(!page.contains("No problems"));
    }
}

#[test]
fn a_stack_shows_its_source_and_how_to_continue_its_updates() {
    let page = render(View::Stack.of("a;b"), AccessRole::Read, sample("a;b"));
    for expected in [
        "This fork of ",
        "paused, because a;b",
        "sync --resume",
        "Waiting images",
        "sync --revision 'a;b' --accept 'a;b'",
        "Failed in the rehearsal",
    ] {
        assert!(page.contains(expected), "{expected} in {page}");
    }
}

#[test]
fn the_problem_of_an_update_links_to_its_stack() {
    let mut data = sample("shop@abc");
    let problem = &mut data.overview.problems[0];
    (problem.object_type, problem.stack) = ("stack".into(), "shop".into());

    let page = render(View::Problems.list(), AccessRole::Read, data);
    assert!(page.contains("project?name=shop\""), "{page}");
    assert!(page.contains("\"tag\">project<"), "{page}");
}
