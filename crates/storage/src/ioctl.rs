//! The ioctls of loop devices and btrfs. Their layouts are the same on all supported platforms.

#![expect(unsafe_code, reason = "no dependency wraps these ioctls")]

use std::{fs::File, io, os::fd::AsRawFd};

/// The requests whose argument is a structure of at most 4096 bytes.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(crate) enum Request {
    LoopStatus = 0x4c05,
    LoopConfigure = 0x4c0a,
    Resize = 0x5000_9403,
    CreateSubvolume = 0x5000_940e,
    DeleteSubvolume = 0x5000_940f,
    CreateSnapshot = 0x5000_9417,
    SubvolumeFlags = 0x8008_9419,
    SubvolumeInfo = 0x81f8_943c,
    TreeSearch = 0xd000_9411,
    DeviceInfo = 0xd000_941e,
    NestedSubvolumes = 0xd000_943d,
}

/// The requests whose argument is a number.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(crate) enum LoopCommand {
    UpdateCapacity = 0x4c07,
    SetDirectIo = 0x4c08,
    Add = 0x4c80,
    Remove = 0x4c81,
}

impl LoopCommand {
    pub(crate) fn send(self, file: &File, number: u32) -> io::Result<()> {
        let (request, number) = (libc::Ioctl::from(self as u32), libc::c_ulong::from(number));
        // SAFETY: these requests access no memory of the process.
        check(unsafe { libc::ioctl(file.as_raw_fd(), request, number) })
    }
}

/// A request's structure. Fields are addressed by their offsets in the kernel's headers.
pub(crate) struct Argument([u8; 4096]);

impl Argument {
    pub(crate) fn new() -> Self {
        Self([0; 4096])
    }

    pub(crate) fn with(mut self, offset: usize, bytes: &[u8]) -> Self {
        self.0[offset..offset + bytes.len()].copy_from_slice(bytes);
        self
    }

    pub(crate) fn send(mut self, file: &File, request: Request) -> io::Result<Self> {
        let request = libc::Ioctl::from(request as u32);
        // SAFETY: the buffer is as large as every request's structure, and no request writes
        // through a pointer inside of it.
        check(unsafe { libc::ioctl(file.as_raw_fd(), request, self.0.as_mut_ptr()) })?;
        Ok(self)
    }

    pub(crate) fn bytes<const N: usize>(&self, offset: usize) -> [u8; N] {
        std::array::from_fn(|index| self.0[offset + index])
    }

    pub(crate) fn number(&self, offset: usize) -> u64 {
        u64::from_ne_bytes(self.bytes(offset))
    }
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
