//! Loop devices that never discard, so that their files stay fully allocated.
//!
//! The kernel detaches a device when its last mount is gone. No state is stored: the device of a
//! file is found by the file's inode.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::{
        fd::AsRawFd,
        unix::{ffi::OsStrExt, fs::MetadataExt},
    },
    path::Path,
    thread,
    time::Duration,
};

use crate::ioctl::{Argument, LoopCommand, Request};

const CONTROL: &str = "/dev/loop-control";
/// The limit on discards outlasts a detach, so the host's own low numbers are not used.
const NUMBERS: Range<u32> = 1024..4096;
const BLOCK_SIZE: u32 = 4096;
const AUTOCLEAR: u32 = 4;

/// An open device. It stays attached at least until it is dropped.
pub(crate) struct LoopDevice {
    number: u32,
    device: File,
}

impl LoopDevice {
    /// Returns the device of `file`, and attaches one if needed. Two devices for one file would
    /// corrupt it, so calls must not overlap.
    pub(crate) fn provide(file: &Path) -> io::Result<Self> {
        let device = match Self::find(file)? {
            Some(device) => device,
            None => Self::attach(file)?,
        };

        let number = device.number;
        fs::write(
            format!("/sys/block/loop{number}/queue/discard_max_bytes"),
            "0",
        )?;
        // Some file systems have no direct I/O. The data is then cached twice.
        let _ = LoopCommand::SetDirectIo.send(&device.device, 1);
        Ok(device)
    }

    pub(crate) fn find(file: &Path) -> io::Result<Option<Self>> {
        let wanted = fs::symlink_metadata(file)?;
        let file_name = file.file_name().unwrap_or_default().as_bytes();

        for entry in fs::read_dir("/sys/block")? {
            let entry = entry?;
            let name = entry.file_name();
            let number = name
                .to_str()
                .and_then(|name| name.strip_prefix("loop")?.parse().ok());
            let Some(number) = number else { continue };

            // The rest of the path depends on the mount namespace.
            let opened = fs::read(entry.path().join("loop/backing_file")).and_then(|path| {
                let is_candidate = path.trim_ascii_end().ends_with(file_name);
                is_candidate.then(|| Self::open(number)).transpose()
            });
            let found = match opened {
                Ok(Some(found)) => found,
                Err(error) if !is_gone(&error) => return Err(error),
                _ => continue,
            };

            // `struct loop_info64` starts with the file's device and inode.
            let status = Argument::new().send(&found.device, Request::LoopStatus);
            if status.is_ok_and(|is| (is.number(0), is.number(8)) == (wanted.dev(), wanted.ino())) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    fn attach(file: &Path) -> io::Result<Self> {
        let open = |path: &Path| File::options().read(true).write(true).open(path);
        let (backing, control) = (open(file)?, File::open(CONTROL)?);

        for number in NUMBERS {
            match LoopCommand::Add.send(&control, number) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                Ok(()) if !Path::new(&path_of(number)).exists() => {
                    let _ = LoopCommand::Remove.send(&control, number);
                    return Err(io::Error::other("new devices do not appear in /dev"));
                }
                _ => {}
            }

            let configured = open(Path::new(&path_of(number))).and_then(|device| {
                // `struct loop_config`
                Argument::new()
                    .with(0, &backing.as_raw_fd().to_ne_bytes())
                    .with(4, &BLOCK_SIZE.to_ne_bytes())
                    .with(60, &AUTOCLEAR.to_ne_bytes())
                    .send(&device, Request::LoopConfigure)?;
                // Some kernels refuse to mount a device that is open for writing.
                Self::open(number)
            });
            match configured {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy || is_gone(&error) => {}
                result => return result,
            }
        }
        Err(io::Error::other("all loop devices are in use"))
    }

    fn open(number: u32) -> io::Result<Self> {
        let device = File::open(path_of(number))?;
        Ok(Self { number, device })
    }

    pub(crate) fn path(&self) -> String {
        path_of(self.number)
    }

    /// Makes the device as large as its file.
    pub(crate) fn update_capacity(&self) -> io::Result<()> {
        LoopCommand::UpdateCapacity.send(&self.device, 0)
    }

    /// Removes the device. If it is still in use, it remains, and a later image reuses it.
    pub(crate) fn remove(self) {
        let Self { number, device } = self;
        drop(device);
        if !NUMBERS.contains(&number) {
            return;
        }

        // udev opens a device briefly after each change.
        for _ in 0..10 {
            match File::open(CONTROL).and_then(|control| LoopCommand::Remove.send(&control, number))
            {
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    thread::sleep(Duration::from_millis(20));
                }
                _ => return,
            }
        }
    }
}

fn path_of(number: u32) -> String {
    format!("/dev/loop{number}")
}

/// Whether the device is detached, or another process is removing it.
fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENOENT | libc::ENXIO | libc::ENODEV)
    )
}
