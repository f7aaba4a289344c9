//! Packs a file tree as a tar archive, in constant memory.

use std::{
    collections::HashMap,
    fs::File,
    io::{self, Read, Write},
    os::fd::{AsFd, OwnedFd},
};

use rustix::{
    buffer::spare_capacity,
    fs::{self, FileType, OFlags, Stat},
    io::Errno,
};
use shoal_fs::attributes::{
    PAX_HOLES, PAX_PREFIX, PAX_SOCKET, add_pax_record, is_copied, pax_attribute, pax_time,
};
use tar::{EntryType, Header};

use super::{
    remap,
    root::{Root, by_number, join, kind, names, reopen},
};
use crate::volumes::pin::Pin;

/// The kernel file systems that are mounted in every container and hold none of its files: proc, sysfs, cgroup, cgroup2, devpts
/// and mqueue (`include/uapi/linux/magic.h`).
const KERNEL_FILE_SYSTEMS: [u64; 6] = [
    0x9fa0,
    0x6265_6572,
    0x0027_e0eb,
    0x6367_7270,
    0x1cd1,
    0x1980_0202,
];
const TMPFS: u64 = 0x0102_1994;
/// The markers of a deleted file and of an opaque directory in a layer archive (OCI image-spec, layer.md).
const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";
/// The maximum size of an attribute list and of an attribute value (xattr(7)).
const ATTRIBUTES_MAX: usize = 64 << 10;
/// The extended attributes that hold POSIX ACLs.
pub(super) const ACLS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// The kind of tree to pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// Files as a container sees them.
    Tree,
    /// The data directory of a volume.
    Volume,
    /// The writable layer of an overlay, for an image. Modification times are clamped to `latest`.
    Layer { latest: Option<i64> },
}

/// Packs the path `from` under the name `name`. With `None`, packs only its contents.
pub(super) fn pack(
    root: &Root,
    from: &[u8],
    name: Option<&[u8]>,
    form: Form,
    out: &mut dyn Write,
) -> io::Result<()> {
    pack_pinned(root, from, name, form, &[], out)
}

/// Like [`pack`], for a tree with volumes. If one was displaced, the archive gets no end marker, so
/// that no import accepts it.
pub(super) fn pack_pinned(
    root: &Root,
    from: &[u8],
    name: Option<&[u8]>,
    form: Form,
    pins: &[Pin],
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut packer = Packer {
        root,
        form,
        out,
        links: HashMap::new(),
    };
    let mut pending = vec![(from.to_vec(), name.map(<[u8]>::to_vec))];
    while let Some((path, name)) = pending.pop() {
        let children = match packer.entry(&path, name.as_deref()) {
            // The container may remove a file after it was listed.
            Err(error) if error.kind() == io::ErrorKind::NotFound && path != from => continue,
            Err(error) => {
                let path = String::from_utf8_lossy(&path);
                return Err(io::Error::new(
                    error.kind(),
                    format!("read /{path}: {error}"),
                ));
            }
            Ok(children) => children,
        };
        // Reversed, because the stack pops the last one first.
        for child in children.into_iter().rev() {
            let name = match &name {
                Some(name) => [name, &b"/"[..], &child].concat(),
                None => child.clone(),
            };
            pending.push((join(&path, &child), Some(name)));
        }
    }

    pins.iter()
        .try_for_each(Pin::check)
        .map_err(io::Error::other)?;
    // The end-of-archive marker.
    packer.out.write_all(&[0; 1024])
}

struct Packer<'a> {
    root: &'a Root,
    form: Form,
    out: &'a mut dyn Write,
    /// The first name of each file with hard links, by device and inode.
    links: HashMap<(u64, u64), Vec<u8>>,
}

impl Packer<'_> {
    /// Packs one file or directory, and returns the directory's entries.
    fn entry(&mut self, path: &[u8], name: Option<&[u8]>) -> io::Result<Vec<Vec<u8>>> {
        let found = self.root.find(path)?;
        let mut stat = fs::fstat(&found)?;
        if let Some(ids) = self.root.remap_at(path) {
            remap::owner_to_container(&mut stat, ids);
        }
        let mut header = header(&stat);
        let Some(name) = name else {
            return Ok(names(&found)?);
        };
        if let Form::Layer { latest } = self.form {
            if let Some(latest) = latest.filter(|latest| *latest < stat.st_mtime) {
                header.set_mtime(u64::try_from(latest).unwrap_or(0));
            }
            if is_whiteout(&found, &stat) {
                return self
                    .mark(&beside(name, WHITEOUT, true))
                    .map(|()| Vec::new());
            }
            if beside(name, b"", false).starts_with(WHITEOUT) {
                // In a layer, this name would mark another file as removed.
                return Err(io::Error::new(
                    io::ErrorKind::InvalidInput,
                    "an image cannot hold a name that begins with .wh.; rename or remove the file",
                ));
            }
        }
        // Docker's archives link only regular files.
        let is_linked = match kind(&stat) {
            FileType::Directory | FileType::Socket | FileType::Unknown => false,
            FileType::RegularFile => true,
            _ => self.form == Form::Volume,
        };
        if is_linked && stat.st_nlink > 1 {
            if let Some(first) = self.links.get(&(stat.st_dev, stat.st_ino)).cloned() {
                header.set_entry_type(EntryType::Link);
                return self
                    .append(header, name, &first, &[], io::empty())
                    .map(|()| Vec::new());
            }
            self.links.insert((stat.st_dev, stat.st_ino), name.to_vec());
        }
        match kind(&stat) {
            FileType::Directory => return self.directory(path, name, &found, &stat, header),
            FileType::RegularFile => self.file(path, name, found, &stat, header)?,
            FileType::Symlink => {
                let target = fs::readlinkat(&found, "", Vec::new())?;
                header.set_entry_type(EntryType::Symlink);
                self.append(
                    header,
                    name,
                    target.to_bytes(),
                    &self.records(&found, &stat)?,
                    io::empty(),
                )?;
            }
            // Tar cannot represent sockets, so a volume's archive only names them.
            FileType::Socket if self.form == Form::Volume => {
                let (mut comment, mut record) = (empty_header(), Vec::new());
                let text = format!("{PAX_SOCKET}{}", String::from_utf8_lossy(name));
                add_pax_record(&mut record, b"comment", text.as_bytes());
                comment.set_entry_type(EntryType::XGlobalHeader);
                comment.set_path("pax_global_header")?;
                comment.set_size(record.len() as u64);
                self.member(&mut comment, &mut &record[..])?;
            }
            FileType::Socket | FileType::Unknown => {}
            device => {
                header.set_entry_type(match device {
                    FileType::BlockDevice => EntryType::Block,
                    FileType::CharacterDevice => EntryType::Char,
                    _ => EntryType::Fifo,
                });
                header.set_device_major(fs::major(stat.st_rdev))?;
                header.set_device_minor(fs::minor(stat.st_rdev))?;
                self.append(
                    header,
                    name,
                    b"",
                    &self.records(&found, &stat)?,
                    io::empty(),
                )?;
            }
        }
        Ok(Vec::new())
    }

    fn directory(
        &mut self,
        path: &[u8],
        name: &[u8],
        found: &OwnedFd,
        stat: &Stat,
        mut header: Header,
    ) -> io::Result<Vec<Vec<u8>>> {
        let opened = reopen(found, OFlags::RDONLY | OFlags::DIRECTORY)?;
        let attributes = self.records(&opened, stat)?;
        header.set_entry_type(EntryType::Directory);
        self.append(
            header,
            &[name, b"/"].concat(),
            b"",
            &attributes,
            io::empty(),
        )?;
        if matches!(self.form, Form::Layer { .. }) && is_opaque(found) {
            self.mark(&[name, b"/", OPAQUE].concat())?;
        }
        let type_of_system = u64::try_from(fs::fstatfs(&opened)?.f_type).unwrap_or(0);
        let has_devices = self.form != Form::Volume && path == b"dev" && type_of_system == TMPFS;
        if KERNEL_FILE_SYSTEMS.contains(&type_of_system) || has_devices {
            return Ok(Vec::new());
        }
        Ok(names(found)?)
    }

    fn file(
        &mut self,
        path: &[u8],
        name: &[u8],
        found: OwnedFd,
        stat: &Stat,
        mut header: Header,
    ) -> io::Result<()> {
        let opened = reopen(&found, OFlags::RDONLY)?;
        let mut attributes = self.records(&opened, stat)?;
        if let Some(ids) = self.root.remap_at(path) {
            for (key, value) in &mut attributes {
                let name = key.strip_prefix(PAX_PREFIX).unwrap_or_default();
                remap::attribute_to_container(name.as_bytes(), value, ids);
            }
        }
        let size = u64::try_from(stat.st_size).unwrap_or(0);
        header.set_size(size);
        // The container may write to the file meanwhile, so it is cut or padded to the size in the header.
        let data = File::from(opened)
            .take(size)
            .chain(io::repeat(0))
            .take(size);
        self.append(header, name, b"", &attributes, data)
    }

    /// Returns the pax records of an entry. Other archives than a volume's have only what Docker's have.
    fn records(&self, found: &OwnedFd, stat: &Stat) -> io::Result<Vec<(String, Vec<u8>)>> {
        if self.form != Form::Volume {
            let has_attributes = matches!(kind(stat), FileType::Directory | FileType::RegularFile);
            return if has_attributes {
                attributes(found)
            } else {
                Ok(Vec::new())
            };
        }

        // A link or a device cannot be opened, so its attributes are read by path.
        let path = by_number(found);
        let mut records = read_attributes(
            |names| fs::listxattr(path.as_str(), spare_capacity(names)),
            |name, value| fs::getxattr(path.as_str(), name, spare_capacity(value)),
            is_copied,
        )?;
        let nanos = i64::try_from(stat.st_mtime_nsec).unwrap_or(0);
        records.extend(pax_time(stat.st_mtime, nanos).map(|time| ("mtime".to_owned(), time)));
        if kind(stat) == FileType::RegularFile && stat.st_blocks.saturating_mul(512) < stat.st_size
        {
            records.push((PAX_HOLES.0.to_owned(), PAX_HOLES.1.to_vec()));
        }
        Ok(records)
    }

    /// Writes an empty marker file.
    fn mark(&mut self, name: &[u8]) -> io::Result<()> {
        self.append(empty_header(), name, b"", &[], io::empty())
    }

    /// Writes one entry. Values that do not fit its header go into a preceding extended header (pax(1)).
    fn append(
        &mut self,
        mut header: Header,
        name: &[u8],
        link: &[u8],
        attributes: &[(String, Vec<u8>)],
        mut data: impl Read,
    ) -> io::Result<()> {
        let fields = header.as_old_mut();
        let mut records = Vec::new();
        for (field, key, text) in [
            (&mut fields.name, "path", name),
            (&mut fields.linkname, "linkpath", link),
        ] {
            let length = text.len().min(field.len());
            field[..length].copy_from_slice(&text[..length]);
            if length < text.len() {
                add_pax_record(&mut records, key.as_bytes(), text);
            }
        }
        for (key, value) in attributes {
            add_pax_record(&mut records, key.as_bytes(), value);
        }
        if !records.is_empty() {
            let mut extended = empty_header();
            extended.set_entry_type(EntryType::XHeader);
            extended.set_size(records.len() as u64);
            self.member(&mut extended, &mut &records[..])?;
        }
        self.member(&mut header, &mut data)
    }

    fn member(&mut self, header: &mut Header, data: &mut dyn Read) -> io::Result<()> {
        const BLOCK: u64 = 512;
        header.set_cksum();
        self.out.write_all(header.as_bytes())?;
        let written = io::copy(data, self.out)?;
        let padding = written.next_multiple_of(BLOCK) - written;
        io::copy(&mut io::repeat(0).take(padding), self.out)?;
        Ok(())
    }
}

/// Whether an extended attribute belongs in an image or in the archive of `docker cp`.
pub(super) fn is_portable(name: &str) -> bool {
    let is_users = name.starts_with("user.") && !name.starts_with("user.overlay.");
    is_users || name == "security.capability"
}

/// Returns a file's portable extended attributes as pax records.
pub(super) fn attributes(file: impl AsFd) -> io::Result<Vec<(String, Vec<u8>)>> {
    read_attributes(
        |names| fs::flistxattr(&file, spare_capacity(names)),
        |name, value| fs::fgetxattr(&file, name, spare_capacity(value)),
        |name| std::str::from_utf8(name).is_ok_and(is_portable),
    )
}

fn read_attributes(
    list: impl Fn(&mut Vec<u8>) -> Result<usize, Errno>,
    get: impl Fn(&[u8], &mut Vec<u8>) -> Result<usize, Errno>,
    is_kept: fn(&[u8]) -> bool,
) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut names = Vec::with_capacity(ATTRIBUTES_MAX);
    match list(&mut names) {
        // FUSE file systems such as rclone's report the lack of attributes as an IO error.
        Ok(_) | Err(Errno::NOTSUP | Errno::IO) => {}
        Err(errno) => return Err(errno.into()),
    }
    let names = names.split(|byte| *byte == 0);
    let mut attributes = Vec::new();
    for name in names.filter(|name| is_kept(name)) {
        let mut value = Vec::with_capacity(ATTRIBUTES_MAX);
        match get(name, &mut value) {
            Ok(_) => attributes.push(pax_attribute(name, &value)),
            // The attribute was removed after it was listed.
            Err(Errno::NODATA) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(attributes)
}

/// Times are whole seconds, as in Docker's archives.
fn header(stat: &Stat) -> Header {
    let mut header = empty_header();
    header.set_mode(stat.st_mode & 0o7777);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or(0));
    header
}

/// Some readers reject numeric fields that have no digits.
pub(super) fn empty_header() -> Header {
    let mut header = Header::new_ustar();
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(0);
    header
}

/// Prefixes the base name of `path` with `before`. Keeps the parent directories if `whole` is set.
fn beside(path: &[u8], before: &[u8], whole: bool) -> Vec<u8> {
    let start = path
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or(0, |slash| slash + 1);
    let directories = if whole { &path[..start] } else { &[] };
    [directories, before, &path[start..]].concat()
}

/// Whether a file in the writable layer is a whiteout (Documentation/filesystems/overlayfs.rst).
pub(super) fn is_whiteout(found: &OwnedFd, stat: &Stat) -> bool {
    match kind(stat) {
        FileType::CharacterDevice => stat.st_rdev == 0,
        FileType::RegularFile if stat.st_size == 0 => {
            overlay_attribute(found, "whiteout").is_some()
        }
        _ => false,
    }
}

/// Whether a directory hides its contents in the lower layers.
pub(super) fn is_opaque(found: &OwnedFd) -> bool {
    overlay_attribute(found, "opaque").as_deref() == Some(b"y")
}

fn overlay_attribute(found: &OwnedFd, name: &str) -> Option<Vec<u8>> {
    let path = by_number(found);
    let mut value = [0; 16];
    ["trusted", "user"].iter().find_map(|space| {
        let name = format!("{space}.overlay.{name}");
        let length = fs::getxattr(path.as_str(), name.as_str(), &mut value[..]).ok()?;
        Some(value[..length].to_vec())
    })
}
