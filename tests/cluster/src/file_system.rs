//! Data roots on other file systems.

use std::{fs, process::Command};

use anyhow::Result;
use nix::sched::{CloneFlags, unshare};

use crate::{command::ok, host::Host, image::cache};

/// The smallest size that mkfs.xfs accepts. The image file is sparse.
const SIZE: u64 = 300 << 20;

impl Host {
    /// Puts the data root on a new file system: `overlay`, or `ext4`, `xfs` or `btrfs` on a loop device. Call it before the first
    /// start. The mount is private to the calling thread and the processes that it starts.
    pub fn with_file_system(self, kind: &str, options: &str) -> Result<Self> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        ok(Command::new("mount").args(["--make-rslave", "/"]))?;
        let (device, mut options) = (self.path("disk.img"), vec![options.to_owned()]);
        if kind == "overlay" {
            for name in ["lowerdir", "upperdir", "workdir"] {
                fs::create_dir(self.path(name))?;
                options.push(format!("{name}={}", self.path(name)));
            }
        } else {
            fs::File::create(&device)?.set_len(SIZE)?;
            let unpacked = cache()?.join("file-systems");
            let path = format!("{0}/sbin:{0}/usr/sbin:/usr/sbin:/sbin", unpacked.display());
            ok(Command::new(format!("mkfs.{kind}"))
                .env("PATH", path)
                .arg(&device))?;
            options.push("loop".to_owned());
        }
        options.retain(|option| !option.is_empty());
        let (disk, options) = (self.path("disk"), options.join(","));
        fs::create_dir(&disk)?;
        ok(Command::new("mount").args(["-t", kind, "-o", &options, &device, &disk]))?;
        Ok(self)
    }
}
