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

#[test]
fn writes_holes_and_new_sizes_of_large_files_converge() {
    let from = tempdir().unwrap();
    let mut rng = StdRng::seed_from_u64(1);
    let mut change = |index: usize| {
        let (path, size) = (from.path().join(index.to_string()), 3 * BLOCK_SIZE);
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .unwrap();
        let (offset, length) = (rng.random_range(0..size), rng.random_range(1..200_000));
        let punch = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
        match rng.random_range(0..8) {
            0 => file.set_len(offset).unwrap(),
            1 => rustix::fs::fallocate(&file, punch, offset / 2, 2 * BLOCK_SIZE).unwrap(),
            2 => drop(fs::hard_link(&path, path.with_extension("link"))),
            3 => fs::rename(&path, from.path().join((index / 2).to_string())).unwrap(),
            _ => file
                .write_all_at(&vec![rng.random(); length], offset)
                .unwrap(),
        }
    };

    (0..60).for_each(|step| change(step % 20));
    let (to, baseline) = live_pass(&from);
    (0..60).for_each(|step| change(step % 20));
    final_pass(&from, &to, &baseline);
    assert_eq!(snapshot(from.path()), snapshot(to.path()));
}

#[test]
fn only_the_changed_pages_of_a_large_file_are_sent_again() {
    let from = tempdir().unwrap();
    fs::write(from.path().join("file"), vec![1; MIB]).unwrap();
    let (to, baseline) = live_pass(&from);

    let [ours, theirs] = [&from, &to].map(|side| side.path().join("file"));
    let write = |path, offset| {
        let file = File::options().write(true).open(path).unwrap();
        file.write_all_at(&[2], offset).unwrap();
    };
    write(&ours, 0);
    write(&theirs, BLOCK_SIZE - 1);
    final_pass(&from, &to, &baseline);
    let copy = fs::read(theirs).unwrap();
    assert_eq!([copy[0], copy[1], copy[MIB - 1]], [2, 1, 2]);
}
