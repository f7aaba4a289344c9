//! The image store of one node: blobs, layers, references and registries.
//!
//! It knows nothing of containers, tasks or nodes, and makes no namespace or mount. What it keeps
//! true:
//!
//! - **Content is what its digest says.** A blob is hashed while it streams in, a layer's plain
//!   archive while it is unpacked, a manifest named by digest before it is read.
//! - **All or nothing.** Blobs and layer directories are made below `tmp/` and renamed when they
//!   are complete; the index (redb) names them in one transaction after that. What an unclean end
//!   leaves is in `tmp/` or unnamed, and [`ImageStore::open`] deletes it.
//! - **A layer is unpacked once** and shared by all images that have it, under a name of a few
//!   characters, because overlay's mount options share one page of 4096 bytes.
//! - **Nothing is written outside a layer**, whatever its archive says (see `unpack`).
//! - **What is used stays.** Removal deletes only what no image needs and no running operation
//!   holds. An image with a [`Lease`] is not removed.
//!
//! ```text
//! root/index.redb            which images, names and layers there are
//! root/index.reserve         space for recording removals on a full disk
//! root/blobs/sha256/<hex>    configurations, manifests, compressed layers
//! root/layers/<short>/       one unpacked layer: a lower directory for overlay
//! root/tmp/                  unfinished work
//! root/caches/               directories that steps of builds share
//! ```
//!
//! **What is synced.** A blob is synced before its rename. A layer's files are flushed together
//! by one `syncfs(2)` before its directory gets its name ([`ImageConfig::sync_layers`]): per-file
//! syncs would cost a disk write each, none would let a power cut leave empty files in a layer
//! that the index calls complete. A layer of a few files has each synced, so that it does not wait for unrelated writes.

pub mod archive;
mod blobs;
mod blocking_reader;
mod build_cache;
mod catalog;
mod changes;
mod commit;
mod cover;
mod disk_space;
pub mod dockerfile;
mod document;
mod download;
mod export;
mod hello;
mod image;
mod import;
mod index;
mod layers;
mod lease;
mod load;
mod locks;
mod patch;
pub mod pattern;
mod progress;
mod pull;
mod push;
mod record;
mod registry;
mod remove;
mod save;
mod store;
pub mod tls;
mod unpack;
pub mod words;

use shoal_image_name::{digest, reference};

pub use build_cache::{AssembleError, BuildStore, Scratch, host_platform};
pub use catalog::{Descriptor, LookupError};
pub use changes::ChangeError;
pub use commit::{Commit, CommitError};
pub use digest::{Digest, ImageId, ParseDigestError};
pub use document::{CONFIG_SCHEMA, DockerFields, DocumentError, Healthcheck, ImageDocument};
pub use download::{Download, DownloadError};
pub use hello::{HELLO_LABEL, HELLO_REFERENCE};
pub use image::{HistoryEntry, Image};
pub use import::ImportError;
pub use index::IndexError;
pub use layers::LayerError;
pub use lease::Lease;
pub use load::{LoadError, Loaded};
pub use progress::{Progress, ProgressSink};
pub use pull::PullError;
pub use push::{Extent, PushError, Pushed};
pub use record::RecordError;
pub use reference::{ParseReferenceError, Reference};
pub use registry::{
    DistributionInfo, FoundRepository, ManifestError, Manifests, ParseAuthError,
    ParsePlatformError, Platform, Proxies, RegistryAuth, RegistryConfig, RegistryConfigError,
    RegistryError, ResolveError,
};
pub use remove::{ImageUser, Removal, RemoveError, Removed};
pub use save::SaveError;
pub use store::{ImageConfig, ImageStore, OpenError, TagError};
pub use unpack::{EntryProblem, TarError, UnpackError, UnpackLimits, begins_an_archive};
