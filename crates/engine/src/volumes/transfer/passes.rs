//! Begins and ends each kind of pass on the sending side.

use std::{
    fs::File,
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use shoal_types::project_files::SINGLE_FILE;

use super::{
    baseline::{Baseline, Scan, Sent, Trust},
    channel::Channel,
    error::{TransferError, at},
    hasher::Hasher,
    lookahead::Lookahead,
    message::{Attributes, Inventory, Update},
    pages::Pages,
    send::{Entry, Sender, read_inventory},
    tree::read_attributes,
};
use crate::clock;

/// Sends the directory `root`. `confirm` runs after the last file has been read, and can still fail
/// the pass.
pub(crate) fn send(
    channel: &mut Channel,
    root: &Path,
    is_final: bool,
    confirm: impl FnOnce() -> Result<(), TransferError>,
) -> Result<(), TransferError> {
    Sender::new(channel, root, is_final).whole_tree(None, confirm)
}

/// Runs a live pass on which [`send_changes`] can build, if the receiver names it by `id`.
/// `offered` is a key that the receiver may [accept](super::accept_key).
pub(crate) fn send_baseline(
    channel: &mut Channel,
    root: &Path,
    id: u64,
    offered: Option<[u8; 16]>,
) -> Result<Baseline, TransferError> {
    let directory = File::open(root).map_err(at(root))?;
    let trust = Trust::establish(&directory).map_err(at(root))?;
    let version = trust.version(&directory.metadata().map_err(at(root))?);

    channel.flush()?;
    let first = match (channel.receive()?, offered) {
        (Inventory::Keyed, Some(key)) => {
            channel.hasher = Hasher::keyed(key);
            None
        }
        (first, _) => Some(first),
    };
    let is_keyed = first.is_none();

    let mut pages = Pages::new();
    let mut sender = Sender::new(channel, root, false);
    (sender.trust, sender.new_pages) = (Some(trust), Some(&mut pages));
    sender.inventory = read_inventory(sender.channel, first)?;
    let entries = Some(sender.entries(&directory.into(), &[], 0)?);
    sender.finish(|| Ok(()))?;

    let root = Sent { version, entries };
    Ok(Baseline {
        id,
        root,
        pages,
        is_keyed,
    })
}

/// Runs a final pass. It covers only the changes since `baseline`, if the receiver still has that.
pub(crate) fn send_changes(
    channel: &mut Channel,
    root: &Path,
    baseline: Option<&Baseline>,
    confirm: impl FnOnce() -> Result<(), TransferError>,
) -> Result<(), TransferError> {
    let mut sender = Sender::new(channel, root, true);
    sender.still_since = Some(clock::now());
    sender.channel.flush()?;
    let baseline = match sender.channel.receive()? {
        Inventory::Holds(id) => baseline.filter(|baseline| baseline.id == id),
        first => return sender.whole_tree(Some(first), confirm),
    };
    sender.channel.send(&baseline.is_some())?;
    let Some(baseline) = baseline else {
        return sender.whole_tree(None, confirm);
    };

    let directory = OwnedFd::from(File::open(root).map_err(at(root))?);
    let mut scan = Scan::default();
    let changes = scan
        .directory(&directory, &[], &baseline.root)
        .map_err(at(root))?;

    sender.old_pages = Some(&baseline.pages);
    scan.outdated
        .retain(|path| baseline.pages.of(path).is_none());
    for path in &scan.outdated {
        sender.channel.send(&Some(path))?;
    }
    sender.channel.send(&None::<&[u8]>)?;
    sender.await_inventory(None, |ahead, stop| {
        ahead.read_paths(&directory, &scan.outdated, 0, stop)
    })?;

    sender.originals = scan.originals;
    sender.changes(&directory, &[], 0, changes)?;
    sender.finish(confirm)
}

/// Sends a directory that has only the file at `path`, under the name [`SINGLE_FILE`].
pub(crate) fn send_file(
    channel: &mut Channel,
    path: &Path,
    is_final: bool,
) -> Result<(), TransferError> {
    let directory = File::open(path.parent().unwrap_or(path)).map_err(at(path))?;
    let name = path.file_name().unwrap_or_default().as_bytes();
    let mut sender = Sender::new(channel, path, is_final);
    sender.inventory = read_inventory(sender.channel, None)?;

    let entry = Entry::open(&OwnedFd::from(directory), name).map_err(at(path))?;
    sender.leaf(entry, SINGLE_FILE.into(), SINGLE_FILE.as_bytes())?;
    channel.send(&Update::Leave(Attributes {
        mode: 0o755,
        ..Attributes::default()
    }))?;
    channel.flush()
}

impl Sender<'_> {
    /// `first` is the inventory's first message, if it has already been received.
    fn whole_tree(
        mut self,
        first: Option<Inventory>,
        confirm: impl FnOnce() -> Result<(), TransferError>,
    ) -> Result<(), TransferError> {
        let directory = OwnedFd::from(File::open(self.root).map_err(at(self.root))?);
        self.await_inventory(first, |ahead, stop| ahead.read(&directory, 0, stop))?;
        self.entries(&directory, &[], 0)?;
        self.finish(confirm)
    }

    fn await_inventory(
        &mut self,
        first: Option<Inventory>,
        read_ahead: impl FnOnce(&mut Lookahead, &AtomicBool) -> io::Result<()> + Send,
    ) -> Result<(), TransferError> {
        let has_inventory = AtomicBool::new(false);
        self.inventory = thread::scope(|scope| {
            if self.is_final {
                // After an error, the pass reads the remaining files itself, and reports that error.
                scope.spawn(|| read_ahead(&mut self.lookahead, &has_inventory).is_ok());
            }
            let inventory = read_inventory(self.channel, first);
            has_inventory.store(true, Ordering::Relaxed);
            inventory
        })?;
        Ok(())
    }

    fn finish(
        self,
        confirm: impl FnOnce() -> Result<(), TransferError>,
    ) -> Result<(), TransferError> {
        let root = self.root;
        let metadata = root.metadata().map_err(at(root))?;
        let attributes = read_attributes(&root.join("."), &metadata).map_err(at(root))?;
        self.check_still(&metadata, &[])?;
        confirm()?;

        self.channel.send(&Update::Leave(attributes))?;
        self.channel.flush()
    }
}
