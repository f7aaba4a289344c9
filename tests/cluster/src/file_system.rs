//! Data roots on other file systems.

use std::{fs, process::Command};

use anyhow::Result;
use nix::sched::{CloneFlags, unshare};

use crate::{
    command::{ok, run},
    host::Host,
    image::cache,
};

/// The smallest size that mkfs.xfs accepts. The image file is sparse.
const SIZE: u64 = 300 << 20;
const VOLATILE_IMAGE: &str = "volatile.img";

impl Host {
    /// Puts the data root on a new file system: `overlay`, or `ext4`, `xfs` or `btrfs` on a loop device. Call it before the first
    /// start. The mount is private to the calling thread and the processes that it starts.
    pub fn with_file_system(self, kind: &str, options: &str) -> Result<Self> {
        // Where `/run` is a shared mount, as under systemd, a network namespace can be removed only
        // in the mount namespace that created it.
        self.network().remove()?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        ok(Command::new("mount").args(["--make-rslave", "/"]))?;
        release_other_mounts()?;
        self.network().create()?;

        let (device, mut options) = (self.path("disk.img"), vec![options.to_owned()]);
        if kind == "overlay" {
            for name in ["lowerdir", "upperdir", "workdir"] {
                fs::create_dir(self.path(name))?;
                options.push(format!("{name}={}", self.path(name)));
            }
        } else {
            fs::File::create(&device)?.set_len(SIZE)?;
            ok(tool(&format!("mkfs.{kind}"))?.arg(&device))?;
            options.push("loop".to_owned());
        }
        options.retain(|option| !option.is_empty());
        let (disk, options) = (self.path("disk"), options.join(","));
        fs::create_dir(&disk)?;
        ok(Command::new("mount").args(["-t", kind, "-o", &options, &device, &disk]))?;
        Ok(self)
    }

    /// Puts the data root on a disk that loses its unflushed data in [`Host::cut_power`]. Call it
    /// before the first start.
    pub fn with_volatile_disk(self, gibibytes: u64) -> Result<Self> {
        let image = self.path(VOLATILE_IMAGE);
        fs::File::create(&image)?.set_len(gibibytes << 30)?;
        ok(tool("mkfs.ext4")?.args(["-m0", "-eremount-ro", "-Elazy_journal_init", &image]))?;

        fs::create_dir(self.path("disk"))?;
        self.mount_volatile_disk()?;
        Ok(self)
    }

    /// Makes a volatile disk reject all further writes, without flushing its journal.
    pub(crate) fn shut_down_disk(&self) -> Result<()> {
        if !self.dir().join(VOLATILE_IMAGE).exists() {
            return Ok(());
        }

        // ext4 implements the shutdown ioctl of XFS.
        ok(tool("xfs_io")?.args(["-x", "-c", "shutdown", &self.path("disk")]))
    }

    /// Detaches the loop devices of protected volumes and remounts a volatile disk, like a reboot.
    pub(crate) fn reset_disk(&self) -> Result<()> {
        let devices = run(tool("losetup")?.args(["--raw", "--output", "NAME,BACK-FILE"])).stdout;
        for (device, file) in devices.lines().filter_map(|line| line.split_once(' ')) {
            if file.starts_with(&self.data_root()) {
                run(tool("losetup")?.args(["--detach", device]));
            }
        }

        if self.dir().join(VOLATILE_IMAGE).exists() {
            ok(Command::new("umount").args(["--lazy", &self.path("disk")]))?;

            // Another mount namespace may still hold the old file system. It writes its stale metadata when it is finally
            // unmounted, so the new one needs its own image.
            let (image, copy) = (self.path(VOLATILE_IMAGE), self.path("volatile.new"));
            ok(Command::new("cp").args([&image, &copy]))?;
            fs::rename(&copy, &image)?;
            self.mount_volatile_disk()?;
        }
        Ok(())
    }

    fn mount_volatile_disk(&self) -> Result<()> {
        let image = self.path(VOLATILE_IMAGE);
        let device = run(tool("losetup")?.args(["--find", "--show", &image])).success("losetup");
        let (device, disk) = (device.trim(), self.path("disk"));
        let mounted = ok(Command::new("mount").args(["-o", "noinit_itable", device, &disk]));

        // The kernel defers this until the disk is unmounted.
        ok(tool("losetup")?.args(["--detach", device]))?;
        mounted
    }
}

/// Unmounts the copies of other tests' mounts in a new mount namespace, which must not propagate to
/// its parent. They would keep those tests' file systems alive through a power cut.
pub fn release_other_mounts() -> Result<()> {
    let script = "findmnt -rno TARGET | grep ^/tmp/shoal- | xargs -r umount -l 2>/dev/null || true";
    ok(Command::new("sh").args(["-c", script]))
}

pub(crate) fn tool(name: &str) -> Result<Command> {
    let unpacked = cache()?.join("file-systems");
    let path = format!("{0}/sbin:{0}/usr/sbin:/usr/sbin:/sbin", unpacked.display());
    let mut command = Command::new(name);
    command.env("PATH", path);
    Ok(command)
}
