//! Which differences between two observations are losses.

use shoal_types::{
    NodeId,
    behavior::{Behavior, Content, FileId, LossKind, MountUse, Status},
};

use super::compare::{Intent, compare};

const URL: &str = "https://shop.test";

/// A server with a page, which has `file` open in a volume.
fn server(directory: &str, file: Option<&str>) -> Behavior {
    let usage = MountUse {
        source: "shop_data".to_owned(),
        is_writable: true,
        directories: [directory.to_owned()].into(),
        files: file.into_iter().map(str::to_owned).collect(),
        ..MountUse::default()
    };
    Behavior {
        ports: [80].into(),
        pages: [(URL.to_owned(), (80, Status(200)))].into(),
        mounts: [("/data".to_owned(), usage)].into(),
        ..Behavior::default()
    }
}

fn data(behavior: &mut Behavior) -> &mut MountUse {
    behavior.mounts.get_mut("/data").unwrap()
}

/// Also checks that learning forgets no loss, and that accepting forgets each.
#[track_caller]
fn losses(before: &Behavior, edit: impl FnOnce(&mut Behavior, &mut Intent)) -> Vec<LossKind> {
    let (mut now, mut intent) = (
        before.clone(),
        Intent {
            endpoints: [URL.to_owned()].into(),
            ..Intent::default()
        },
    );
    edit(&mut now, &mut intent);
    let first = compare(before, &now, &intent);
    let kinds =
        |found: &[(LossKind, String, String)]| found.iter().map(|own| own.0).collect::<Vec<_>>();

    let second = compare(&first.next, &now, &intent);
    assert_eq!(kinds(&second.losses), kinds(&first.losses));
    assert_eq!(
        second.next, first.next,
        "an idle project must cause no write"
    );

    intent.accepted = first.losses.iter().map(|own| own.1.clone()).collect();
    let accepted = compare(before, &now, &intent).next;
    intent.accepted.clear();
    assert_eq!(compare(&accepted, &now, &intent).losses, []);
    kinds(&first.losses)
}

#[test]
fn a_page_may_gain_a_login_but_not_an_error() {
    for (status, is_lost) in [
        (200, false),
        (302, false),
        (401, false),
        (404, true),
        (500, true),
        (Status::CLOSED.0, true),
    ] {
        let found = losses(&server("", None), |now, _| {
            now.pages = [(URL.to_owned(), (80, Status(status)))].into();
        });
        assert_eq!(found == [LossKind::Page], is_lost, "{status}");
    }
}

#[test]
fn a_page_that_was_not_requested_is_lost_only_with_its_route() {
    assert_eq!(losses(&server("", None), |now, _| now.pages.clear()), []);
    assert_eq!(
        losses(&server("", None), |now, intent| {
            now.pages.clear();
            intent.endpoints.clear();
        }),
        [LossKind::Route]
    );
}

#[test]
fn a_port_may_move_only_together_with_its_clients() {
    let before = Behavior {
        ports: [5432].into(),
        ..Behavior::default()
    };
    for (has_clients, have_changed, is_lost) in [
        (false, false, false),
        (true, true, false),
        (true, false, true),
    ] {
        let found = losses(&before, |now, intent| {
            now.ports = [5433].into();
            (intent.has_clients, intent.have_clients_changed) = (has_clients, have_changed);
        });
        assert_eq!(found == [LossKind::Port], is_lost);
    }
}

#[test]
fn another_directory_file_or_volume_is_a_loss() {
    let (postgres, sqlite) = (server("", None), server("", Some("app.db")));
    assert_eq!(
        losses(&postgres, |now, _| *now = server("pgdata", None)),
        [LossKind::Data]
    );
    assert_eq!(
        losses(&postgres, |now, _| data(now).source =
            "shop_other".to_owned()),
        [LossKind::Data]
    );
    assert_eq!(
        losses(&postgres, |now, _| now.mounts.clear()),
        [LossKind::Data]
    );
    assert_eq!(
        losses(&sqlite, |now, _| *now = server("", Some("other.db"))),
        [LossKind::Data]
    );

    let in_layer = |now: &mut Behavior, _: &mut Intent| {
        data(now).files.clear();
        now.other_files.insert("/app/app.db".to_owned());
    };
    assert_eq!(losses(&sqlite, in_layer), [LossKind::Data]);

    let in_other_volume = |now: &mut Behavior, _: &mut Intent| {
        let other = MountUse {
            source: "shop_other".to_owned(),
            ..data(now).clone()
        };
        data(now).files.clear();
        now.mounts.insert("/other".to_owned(), other);
    };
    assert_eq!(losses(&sqlite, in_other_volume), [LossKind::Data]);
}

#[test]
fn data_may_be_opened_late_converted_or_mounted_elsewhere() {
    let before = server("", Some("app.db"));
    assert_eq!(losses(&before, |now, _| data(now).files.clear()), []);
    assert_eq!(
        losses(&before, |now, _| now.mounts =
            [("/srv".to_owned(), data(now).clone())].into()),
        []
    );

    let converted = |now: &mut Behavior, _: &mut Intent| {
        *now = server("", Some("new.db"));
        data(now).content = Some(Content {
            removed: ["app.db".to_owned()].into(),
            ..Content::default()
        });
    };
    assert_eq!(losses(&before, converted), []);
}

#[test]
fn only_the_last_writer_of_a_volume_must_keep_its_access() {
    let before = server("", None);
    assert_eq!(
        losses(&before, |now, _| data(now).is_writable = false),
        [LossKind::Write]
    );
    assert_eq!(
        losses(&before, |now, intent| {
            data(now).is_writable = false;
            intent.shared.insert("shop_data".to_owned());
        }),
        []
    );
}

/// A server whose task has mounted the directory `inode` from a host path.
fn on_host_path(inode: u64, is_replaced: bool) -> Behavior {
    let mut behavior = server("", None);
    let usage = data(&mut behavior);
    "/srv/data".clone_into(&mut usage.source);
    usage.mounted = Some(FileId {
        node: NodeId::from_random([0; 17]),
        inode,
        created_at: None,
    });
    usage.content = Some(Content {
        is_replaced,
        ..Content::default()
    });
    behavior
}

#[test]
fn a_replaced_host_path_is_a_loss_until_the_original_is_back() {
    let (original, substitute, intent) = (1, 2, Intent::default());
    let mut baseline = compare(
        &Behavior::default(),
        &on_host_path(original, false),
        &intent,
    )
    .next;

    for (inode, is_replaced, expected) in [
        (original, true, Some("writes to files that are no longer")),
        (substitute, false, Some("has left behind")),
        // The original is back, but the task still has the substitute.
        (substitute, true, Some("has left behind")),
        (original, false, None),
        // A directory that was exchanged between two tasks has missed no write.
        (substitute, false, None),
    ] {
        let now = on_host_path(inode, is_replaced);
        let kinds = losses(&baseline, |own, _| own.clone_from(&now));
        assert_eq!(kinds, Vec::from_iter(expected.map(|_| LossKind::Write)));

        let found = compare(&baseline, &now, &intent);
        for ((.., message), expected) in found.losses.iter().zip(expected) {
            assert!(message.starts_with(expected), "{message}");
        }
        baseline = found.next;
    }
}

#[test]
fn accepting_the_hazard_of_a_replaced_host_path_ends_only_its_own_loss() {
    let (before, replaced) = (on_host_path(1, false), on_host_path(1, true));
    let baseline = compare(&before, &replaced, &Intent::default()).next;

    for (path, count) in [("/srv/data", 0), ("/srv/other", 1)] {
        let intent = Intent {
            detached_paths: [path.to_owned()].into(),
            ..Intent::default()
        };
        let restarted = on_host_path(2, false);
        let next = compare(&baseline, &restarted, &intent).next;
        let later = compare(&next, &restarted, &Intent::default());
        assert_eq!(later.losses.len(), count, "{path}");
    }
}

#[test]
fn the_replacement_of_a_published_port_must_be_open() {
    let before = Behavior {
        pages: [("port 8080".to_owned(), (8000, Status(200)))].into(),
        ..Behavior::default()
    };
    let intent = Intent {
        endpoints: ["port 8000".to_owned()].into(),
        ..Intent::default()
    };

    for (status, count) in [(Status::CLOSED, 1), (Status::OPEN, 0), (Status(200), 0)] {
        let now = Behavior {
            pages: [("port 8000".to_owned(), (8080, status))].into(),
            ..Behavior::default()
        };
        assert_eq!(
            compare(&before, &now, &intent).losses.len(),
            count,
            "{status}"
        );
    }
}

#[test]
fn ports_that_move_together_are_compared_by_their_targets() {
    let published = |base: u16, status| Behavior {
        pages: [(80, status), (443, Status::CLOSED)]
            .map(|page| (format!("port {}", base + page.0), page))
            .into(),
        ..Behavior::default()
    };

    for base in [0, 8000] {
        for (status, count) in [(Status(200), 0), (Status::CLOSED, 1)] {
            let now = published(9000, status);
            let intent = Intent {
                endpoints: now.pages.keys().cloned().collect(),
                ..Intent::default()
            };
            assert_eq!(
                compare(&published(base, Status(200)), &now, &intent)
                    .losses
                    .len(),
                count
            );
        }
    }
}
