//! Injects faults into one machine's processes, power, disk and clock.

use std::{fs, io::Write as _, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use nix::{errno::Errno, fcntl::posix_fallocate, sys::signal::Signal};

use crate::{
    Host,
    command::{ok, run},
    host::binary,
    process::{is_alive, processes, send},
    wait_for,
};

impl Host {
    /// Suspends the daemon and the supervisor, to simulate an overloaded machine. Containers keep
    /// running.
    #[track_caller]
    pub fn freeze(&self) {
        for pid in [self.daemon_pid(), self.supervisor_pid()] {
            send(pid, Signal::SIGSTOP);
        }
    }

    /// Ends [`Host::freeze`].
    pub fn resume(&self) {
        for pid in self.own_processes() {
            send(pid, Signal::SIGCONT);
        }
    }

    /// Simulates a power cut: kills all processes, and removes the network, mounts, cgroups and
    /// exec root. The data root is kept; on a [`Host::with_volatile_disk`], only its flushed data.
    #[track_caller]
    pub fn cut_power(&mut self) {
        // Unplug first, because a machine without power does not close its connections.
        if let Some((switch, number)) = &self.plug {
            switch.unplug(*number).expect("unplug the host");
        }
        let mut cgroups = self.parent_cgroups();
        cgroups.extend(self.server_cgroup().filter(|cgroup| cgroup.exists()));
        let mut daemon = self.daemon.take();
        let everyone = || {
            let mut pids = self.own_processes();
            pids.extend(cgroups.iter().flat_map(|parent| pids_below(parent)));
            pids.retain(|pid| is_alive(*pid));
            pids
        };
        // Stop all processes before killing any, so that none can record another's exit.
        for pid in everyone() {
            send(pid, Signal::SIGSTOP);
        }
        self.shut_down_disk().expect("shut down the disk");
        for pid in everyone() {
            send(pid, Signal::SIGKILL);
        }
        if let Some(daemon) = &mut daemon {
            send(daemon.id(), Signal::SIGKILL);
            daemon.wait().expect("wait for the daemon");
        }
        let kill = |pids: &Vec<u32>| pids.iter().for_each(|pid| send(*pid, Signal::SIGKILL));
        wait_for("every process to end", everyone, |pids| {
            kill(pids);
            for parent in &cgroups {
                thaw(parent);
            }
            pids.is_empty()
        });
        self.unmount_below(&self.dir().join("run"))
            .expect("unmount the host's file systems");
        self.unmount_below(Path::new(&self.data_root()))
            .expect("unmount the host's file systems");
        self.reset_disk().expect("reset the disk");
        for name in ["run", "shoal.sock", "pid"] {
            let path = self.dir().join(name);
            let removed = if path.is_dir() {
                fs::remove_dir_all(&path)
            } else {
                fs::remove_file(&path)
            };
            assert!(
                removed.is_ok() || !path.exists(),
                "remove {}: {removed:?}",
                path.display()
            );
        }
        for parent in &cgroups {
            wait_for(
                "the cgroups to be removed",
                || remove_cgroups(parent),
                Result::is_ok,
            )
            .expect("remove the cgroups");
        }
        self.network().remove().expect("remove the network");
    }

    /// Starts the machine after a power cut, with the same disk, name and address.
    #[track_caller]
    pub fn boot(&mut self) {
        self.restore_network().expect("restore the network");
        self.start();
    }

    /// Recreates the network namespace after a power cut.
    pub(crate) fn restore_network(&self) -> Result<()> {
        if self.network().exists() {
            return Ok(());
        }
        self.network().create()?;
        if let Some((switch, number)) = &self.plug {
            switch.plug(*number, self.network())?;
        }
        Ok(())
    }

    /// Puts the data root on a separate disk of this size. Call it before the first start.
    pub fn with_disk(self, mebibytes: u32) -> Result<Self> {
        let disk = self.dir().join("disk");
        fs::create_dir(&disk)?;
        ok(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "none"])
            .arg(&disk))?;
        Ok(self)
    }

    /// Fills the disk of [`Host::with_disk`] or [`Host::with_volatile_disk`] to the last byte.
    #[track_caller]
    pub fn fill_disk(&self) {
        let path = self.dir().join("disk/filler");
        let filler = fs::File::options().create(true).append(true).open(path);
        let mut filler = filler.expect("create the filler file");

        // Reserving is much faster than writing on a large disk.
        let (mut end, step) = (0, 64 << 20);
        while posix_fallocate(&filler, end, step).is_ok() {
            end += step;
        }

        for size in [1 << 20, 4096, 1] {
            let block = vec![0; size];
            let full = loop {
                if let Err(error) = filler.write_all(&block) {
                    break error;
                }
            };
            assert_eq!(full.raw_os_error(), Some(Errno::ENOSPC as i32));
        }
    }

    #[track_caller]
    pub fn free_disk(&self) {
        fs::remove_file(self.dir().join("disk/filler")).expect("remove the filler file");
    }

    pub(crate) fn eject_disk(&self) -> Result<()> {
        let disk = self.dir().join("disk");
        if disk.exists() {
            ok(Command::new("umount").arg(&disk))?;
        }
        Ok(())
    }

    /// Enables [`Host::set_clock`]. Takes effect at the daemon's next start.
    pub fn with_clock(mut self) -> Result<Self> {
        self.preload("clock")?;
        self.env
            .push(("CLOCK_OFFSET_FILE".to_owned(), self.path("clock")));
        Ok(self)
    }

    /// Enables [`Host::set_flush_time`]. Takes effect at the daemon's next start.
    pub fn with_slow_disk(mut self) -> Result<Self> {
        self.preload("disk")?;
        self.env
            .push(("DISK_DELAY_FILE".to_owned(), self.path("flush-time")));
        Ok(self)
    }

    /// Delays each of the daemon's disk flushes by `time`.
    #[track_caller]
    pub fn set_flush_time(&self, time: Duration) {
        self.set("flush-time", &time.as_millis().to_string());
    }

    /// Makes the daemon's disk flushes fail until a flush time is set. Requires
    /// [`Host::with_slow_disk`].
    #[track_caller]
    pub fn fail_flushes(&self) {
        self.set("flush-time", "-1");
    }

    /// Makes the daemon's disk flushes succeed without writing anything, until a flush time is set.
    /// Requires [`Host::with_slow_disk`].
    #[track_caller]
    pub fn skip_flushes(&self) {
        self.set("flush-time", "-2");
    }

    /// Waits for the daemon to exit, and returns its exit code.
    #[track_caller]
    pub fn wait_end(&mut self) -> Option<i32> {
        let mut daemon = self.daemon.take().expect("the daemon runs");
        let ended = || daemon.try_wait().expect("waitable");
        let status = wait_for("the daemon to exit", ended, Option::is_some);
        status.expect("the daemon has exited").code()
    }

    /// Returns the number of the daemon's disk flushes. Requires [`Host::with_slow_disk`].
    pub fn flushes(&self) -> u64 {
        let count = fs::metadata(self.path("flush-time.count"));
        count.map_or(0, |count| count.len())
    }

    /// Loads a library from `programs/` into the daemon with `LD_PRELOAD`.
    fn preload(&mut self, program: &str) -> Result<()> {
        ensure!(
            run(Command::new("ldd").arg(binary()))
                .stdout
                .contains("libc.so"),
            "this test needs LD_PRELOAD, which a static program ignores: set SHOAL_TEST_BINARY to a dynamically linked build"
        );

        let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs");
        let library = self.path(&format!("{program}.so"));
        ok(Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-Wall", "-o", &library])
            .arg(programs.join(format!("{program}.c"))))?;
        self.env.push(("LD_PRELOAD".to_owned(), library));
        Ok(())
    }

    /// Offsets the daemon's clock from the real time by `seconds`.
    #[track_caller]
    pub fn set_clock(&self, seconds: i64) {
        self.set("clock", &seconds.to_string());
    }

    /// Writes a file that a preloaded program reads.
    #[track_caller]
    fn set(&self, name: &str, value: &str) {
        let (new, path) = (self.path(&format!("{name}.new")), self.path(name));
        // Rename the file, so that the daemon never reads a partial value.
        fs::write(&new, value).expect("write the value");
        fs::rename(&new, &path).expect("set the value");
    }

    /// Returns the PIDs of all processes whose command line names this host's directory.
    fn own_processes(&self) -> Vec<u32> {
        let dir = self.dir().to_string_lossy().into_owned();
        processes(|cmdline| {
            cmdline.iter().any(|word| word.contains(&dir))
                && cmdline.first().is_some_and(|word| word.contains("shoal"))
        })
    }

    /// Unmounts everything below `directory`, in reverse order of mounting.
    fn unmount_below(&self, directory: &Path) -> Result<()> {
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let below = mounts
            .lines()
            .filter_map(|line| line.split(' ').nth(4))
            .filter(|target| Path::new(target).starts_with(directory));
        for target in below.collect::<Vec<_>>().into_iter().rev() {
            ok(Command::new("umount").args(["--lazy", target]))
                .with_context(|| format!("of {}", self.dir().display()))?;
        }
        Ok(())
    }
}

pub(crate) fn pids_below(cgroup: &Path) -> Vec<u32> {
    let procs = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    let mut pids: Vec<u32> = procs.lines().filter_map(|pid| pid.parse().ok()).collect();
    for child in children(cgroup) {
        pids.extend(pids_below(&child));
    }
    pids
}

/// With cgroup v1, a paused process handles SIGKILL only after it is thawed.
fn thaw(cgroup: &Path) {
    let _ = fs::write(cgroup.join("freezer.state"), "THAWED");
    for child in children(cgroup) {
        thaw(&child);
    }
}

pub(crate) fn remove_cgroups(cgroup: &Path) -> Result<()> {
    for child in children(cgroup) {
        remove_cgroups(&child)?;
    }
    fs::remove_dir(cgroup).with_context(|| format!("remove {}", cgroup.display()))
}

pub(crate) fn children(cgroup: &Path) -> Vec<std::path::PathBuf> {
    let entries = fs::read_dir(cgroup).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
        .map(|entry| entry.path())
        .collect()
}
