//! A simulated disk whose flushes sometimes fail. As with a real page cache, unflushed data stays readable until the power
//! is cut.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::{fd::AsRawFd, unix::fs::FileExt},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::device::{Device, Kernel};

const SECTOR: usize = 512;

/// Tracks the durable contents of the files. The real files represent the page cache.
#[derive(Debug)]
pub(super) struct Faulty(Mutex<State>);

#[derive(Debug)]
struct State {
    chance: StdRng,
    /// Of a hundred flushes, so many fail.
    failing: u32,
    files: BTreeMap<PathBuf, Content>,
}

#[derive(Debug)]
struct Content {
    on_disk: Vec<u8>,
    /// Sectors that the kernel would still write.
    dirty: BTreeSet<usize>,
}

impl Content {
    fn reach_disk(&mut self, shown: &[u8], sector: usize) {
        let end = shown.len().min((sector + 1) * SECTOR);
        self.on_disk[sector * SECTOR..end].copy_from_slice(&shown[sector * SECTOR..end]);
    }
}

impl Faulty {
    pub(super) fn new(seed: u64) -> Self {
        Self(Mutex::new(State {
            chance: StdRng::seed_from_u64(seed),
            failing: 0,
            files: BTreeMap::new(),
        }))
    }

    pub(super) fn fail(&self, percent: u32) {
        self.0.lock().failing = percent;
    }

    /// Resets the files in `dir` to their durable contents. Any part of the unflushed data may survive.
    pub(super) fn cut_power(&self, dir: &Path) {
        let State { chance, files, .. } = &mut *self.0.lock();
        for (path, mut content) in std::mem::take(files) {
            if !path.starts_with(dir) || !path.exists() {
                continue;
            }
            let shown = fs::read(&path).expect("it can be read");
            content.on_disk.resize(shown.len(), 0);
            for sector in std::mem::take(&mut content.dirty) {
                if sector * SECTOR < shown.len() && chance.random() {
                    content.reach_disk(&shown, sector);
                }
            }
            fs::write(&path, &content.on_disk).expect("it can be written");
        }
    }
}

fn path_of(file: &File) -> PathBuf {
    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
    fs::read_link(link).expect("an open file has a path")
}

fn read(file: &File) -> Vec<u8> {
    let length = file.metadata().expect("it is open").len();
    let mut bytes = vec![0; usize::try_from(length).expect("it is small")];
    file.read_exact_at(&mut bytes, 0).expect("it can be read");
    bytes
}

impl Device for Faulty {
    fn write(&self, file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.0.lock();
        let content = state.files.entry(path_of(file));
        let content = content.or_insert_with(|| Content {
            on_disk: read(file),
            dirty: BTreeSet::new(),
        });
        let start = usize::try_from(offset).expect("it is small");
        let sectors = start / SECTOR..(start + bytes.len()).div_ceil(SECTOR);
        content.dirty.extend(sectors);
        Kernel.write(file, bytes, offset)
    }

    fn flush(&self, file: &File) -> io::Result<()> {
        let State {
            chance,
            failing,
            files,
        } = &mut *self.0.lock();
        let fails = chance.random_range(0..100) < *failing;
        if let Some(content) = files.get_mut(&path_of(file)) {
            let shown = read(file);
            // The kernel counts them as written, whether they are or not.
            for sector in std::mem::take(&mut content.dirty) {
                if !fails || chance.random() {
                    content.reach_disk(&shown, sector);
                }
            }
        }
        if fails {
            // EIO.
            return Err(io::Error::from_raw_os_error(5));
        }
        Ok(())
    }
}
