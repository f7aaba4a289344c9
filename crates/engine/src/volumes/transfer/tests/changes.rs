//! Final passes that build on a baseline.

use std::{os::fd::AsRawFd, ptr};

use nix::libc;

use super::*;
use crate::volumes::transfer::{
    Baseline, baseline::TICK, copy_baseline, copy_changes, receive_changes, send_changes,
};

fn in_runtime<T>(work: impl FnOnce(&CancellationToken) -> T) -> T {
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    work(&CancellationToken::new())
}

/// Copies a tree once its change times are old enough to be trusted.
fn live_pass(from: &TempDir) -> (TempDir, Baseline) {
    thread::sleep(TICK * 3 / 2);
    let to = tempdir().unwrap();
    let baseline = in_runtime(|token| copy_baseline(from.path(), to.path(), token)).unwrap();
    (to, baseline)
}

fn final_pass(from: &TempDir, to: &TempDir, baseline: &Baseline) {
    in_runtime(|token| copy_changes(from.path(), to.path(), baseline, token)).unwrap();
}

#[test]
fn random_changes_after_a_baseline_converge() {
    for seed in 0..24 {
        let (mut rng, from) = (StdRng::seed_from_u64(seed), tempdir().unwrap());
        fs::create_dir(from.path().join("a")).unwrap();
        for _ in 0..30 {
            change_randomly(&from, &mut rng);
        }
        let (to, baseline) = live_pass(&from);

        for _ in 0..seed {
            change_randomly(&from, &mut rng);
        }
        final_pass(&from, &to, &baseline);
        assert_eq!(snapshot(from.path()), snapshot(to.path()), "seed {seed}");
    }
}

#[test]
fn a_hard_link_survives_the_rename_of_its_directory() {
    let from = tempdir().unwrap();
    let path = |name| from.path().join(name);
    fs::create_dir(path("old")).unwrap();
    fs::write(path("shared"), "text").unwrap();
    fs::hard_link(path("shared"), path("old/link")).unwrap();
    let (to, baseline) = live_pass(&from);

    fs::rename(path("old"), path("new")).unwrap();
    final_pass(&from, &to, &baseline);
    assert_eq!(snapshot(from.path()), snapshot(to.path()));
}

#[test]
#[expect(
    unsafe_code,
    reason = "only a memory map can write without a system call"
)]
fn a_write_to_a_mapped_page_that_was_already_dirty_is_copied() {
    // tmpfs never write-protects a page again.
    for from in [tempdir(), tempfile::tempdir_in("/dev/shm")].map(Result::unwrap) {
        let path = from.path().join("mapped");
        fs::write(&path, "0").unwrap();
        let file = File::options().read(true).write(true).open(path).unwrap();
        let (access, fd) = (libc::PROT_WRITE, file.as_raw_fd());
        // SAFETY: the kernel chooses an unused address.
        let page = unsafe { libc::mmap(ptr::null_mut(), 1, access, libc::MAP_SHARED, fd, 0) };
        assert_ne!(page, libc::MAP_FAILED);
        // SAFETY: the byte is within the file, and is never unmapped.
        let write = |byte| unsafe { page.cast::<u8>().write_volatile(byte) };

        write(b'1');
        let (to, baseline) = live_pass(&from);
        write(b'2');
        final_pass(&from, &to, &baseline);
        assert_eq!(fs::read(to.path().join("mapped")).unwrap(), b"2");
    }
}

#[test]
fn unchanged_files_are_skipped_only_if_both_sides_have_the_same_baseline() {
    let from = tempdir().unwrap();
    fs::write(from.path().join("file"), "sent").unwrap();
    let (to, baseline) = live_pass(&from);
    let (copy, id) = (to.path().join("file"), baseline.id);

    for (ours, theirs, skips) in [
        (Some(&baseline), Some(id), baseline.root.version.is_some()),
        (Some(&baseline), Some(id + 1), false),
        (Some(&baseline), None, false),
        (None, Some(id), false),
    ] {
        fs::write(&copy, "skip").unwrap();
        in_runtime(|token| {
            let ends = <[_; 2]>::from(tokio::io::duplex(MIB));
            let [mut near, mut far] = ends.map(|end| Channel::new(end, token.clone()));
            thread::scope(|scope| {
                scope.spawn(|| send_changes(&mut near, from.path(), ours, || Ok(())).unwrap());
                match theirs {
                    Some(id) => receive_changes(&mut far, to.path(), id).unwrap(),
                    None => receive(&mut far, to.path(), true).unwrap(),
                }
            });
        });
        assert_eq!(fs::read(&copy).unwrap() == b"skip", skips, "{theirs:?}");
    }
}
