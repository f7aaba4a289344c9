//! A host with little memory and a small disk, and the ways in which that disk fails.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{
    Host,
    command::{ok, run},
    faults::pids_below,
    file_system::tool,
};

/// Blocks all writes to a disk until it is dropped.
#[derive(Debug)]
pub struct Stall(Command);

impl Drop for Stall {
    fn drop(&mut self) {
        run(&mut self.0);
    }
}

impl Host {
    /// Gives a cluster's host a volatile disk, and one memory limit for its daemon and containers.
    ///
    /// Each start creates a mount namespace, so the daemon can restart only through a reboot.
    pub fn into_small_server(mut self, memory_mebibytes: u32, disk_gibibytes: u64) -> Result<Self> {
        self.memory_mebibytes = Some(memory_mebibytes);
        self.with_volatile_disk(disk_gibibytes)
    }

    /// Returns the cgroup that holds all processes of a small server.
    pub(crate) fn server_cgroup(&self) -> Option<PathBuf> {
        self.memory_mebibytes?;
        let v1 = Path::new("/sys/fs/cgroup/memory");
        let hierarchy = if v1.exists() { v1 } else { v1.parent()? };
        Some(hierarchy.join(format!("server-{}", self.netns())))
    }

    /// Appends the words that precede the daemon's command on a small server.
    pub(crate) fn add_server_launcher(&self, command: &mut Command) {
        if let Some((cgroup, mebibytes)) = self.server_cgroup().zip(self.memory_mebibytes) {
            let script = include_str!("../programs/small-server.sh");
            command.args(["unshare", "--mount", "bash", "-c", script, "small-server"]);
            command.arg(self.dir()).arg(cgroup);
            command.arg(mebibytes.to_string());
        }
    }

    /// Returns the processes of a small server, including those of its containers.
    pub fn server_pids(&self) -> Vec<u32> {
        pids_below(&self.server_cgroup().expect("a small server"))
    }

    /// Returns the daemon of a small server, and the helper processes that it has started.
    pub fn system_pids(&self) -> Vec<u32> {
        pids_below(&self.server_cgroup().expect("a small server").join("host"))
    }

    /// Turns off a small server as systemd does: the daemon learns of it, and the disk is flushed.
    pub fn shut_down(&mut self) -> Result<()> {
        self.memory_mebibytes.context("not a small server")?;
        let run = PathBuf::from(format!("/proc/{}/root/run", self.daemon_pid()));
        let systemctl = run.join("bin/systemctl");
        fs::write(&systemctl, "#!/bin/sh\necho stopping\n")?;
        fs::set_permissions(systemctl, fs::Permissions::from_mode(0o755))?;
        fs::create_dir_all(run.join("systemd/system"))?;

        self.stop_daemon();
        ok(Command::new("sync").args(["--file-system", &self.path("disk")]))?;
        self.cut_power();
        Ok(())
    }

    /// Blocks writes to a volatile disk, like network storage that hangs.
    pub fn stall_disk(&self) -> Result<Stall> {
        self.loop_device()?;
        let mut thaw = tool("fsfreeze")?;
        thaw.args(["--unfreeze", &self.path("disk")]);

        ok(tool("fsfreeze")?.args(["--freeze", &self.path("disk")]))?;
        Ok(Stall(thaw))
    }

    /// Reports an error on a volatile disk, which makes it read-only until the next boot.
    pub fn break_disk(&self) -> Result<()> {
        let trigger = format!("/sys/fs/ext4/{}/trigger_fs_error", self.loop_device()?);
        Ok(fs::write(trigger, "test")?)
    }

    /// Fails unless the host has its own disk, so that no fault reaches that of the test machine.
    fn loop_device(&self) -> Result<String> {
        let arguments = ["-no", "SOURCE", "--mountpoint", &self.path("disk")];
        let source = run(Command::new("findmnt").args(arguments)).stdout;
        let number = source.trim().strip_prefix("/dev/loop");
        Ok(format!("loop{}", number.context("no volatile disk")?))
    }
}
