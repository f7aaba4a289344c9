//! The image store of one node: blobs, layers, references and registries.
//!
//! It is independent of containers, tasks and nodes, and creates no namespaces or mounts. Its
//! invariants:
//!
//! - **Content matches its digest.** A blob is hashed while it streams in, a layer's uncompressed
//!   archive while it is unpacked, and a manifest requested by digest before it is parsed.
//! - **Writes are atomic.** Blobs and layer directories are created below `tmp/` and renamed when
//!   complete; the index (redb) then records them in one transaction. Leftovers of an unclean
//!   shutdown are in `tmp/` or unreferenced, and [`ImageStore::open`] deletes them.
//! - **A layer is unpacked once** and shared by all images that have it, under a name of a few
//!   characters, because overlay's mount options share one page of 4096 bytes.
//! - **Nothing is written outside a layer**, whatever its archive contains (see `unpack`).
//! - **Content in use is kept.** Removal deletes only content that no image or running operation
//!   needs. An image with a [`Lease`] is not removed.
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
//! A blob is synced before it is renamed. A layer's files are flushed together by one `syncfs(2)`
//! before its directory is renamed ([`ImageConfig::sync_layers`]). Per-file syncs would cost a disk
//! write each, and without any sync a power failure could leave empty files in a layer that the
//! index records as complete. In a layer with few files, each file is synced, to avoid waiting for
//! unrelated writes.

pub mod archive;
mod blobs;
mod blocking_reader;
mod build_cache;
mod catalog;
mod changes;
mod commit;
mod cover;
mod damage;
mod disk_space;
mod distribution;
pub mod dockerfile;
mod document;
mod download;
mod evict;
mod export;
mod hello;
mod image;
mod image_index;
mod import;
mod index;
mod layers;
mod lease;
mod load;
mod locks;
mod on_disk;
mod open;
mod patch;
pub mod peer;
mod platform;
mod plugin;
mod private_names;
mod progress;
mod project_files;
mod pull;
mod push;
mod record;
mod registry;
mod remote_cache;
mod remove;
mod save;
mod store;
pub mod tls;
mod unpack;
mod uploader;
pub mod words;

pub use shoal_image_name::pattern;
use shoal_image_name::{digest, reference};

pub use build_cache::{AssembleError, BuildStore, Scratch};
pub use catalog::{Descriptor, LookupError};
pub use changes::ChangeError;
pub use commit::{Commit, CommitError};
pub use digest::{Digest, Hasher, HashingWriter, ImageId, ParseDigestError};
pub use disk_space::DiskSpace;
pub use distribution::DistributionInfo;
pub use document::{CONFIG_SCHEMA, DockerFields, DocumentError, Healthcheck, ImageDocument};
pub use download::{Download, DownloadError};
pub use evict::{Claim, Evictable};
pub use hello::HELLO_LABEL;
pub use image::{HistoryEntry, Image};
pub use import::ImportError;
pub use index::IndexError;
pub use layers::LayerError;
pub use lease::Lease;
pub use load::{LoadError, Loaded};
pub use on_disk::on_disk;
pub use open::{ImageConfig, OpenError};
pub use platform::{ParsePlatformError, Platform};
pub use plugin::{PluginArchiveError, RemotePlugin};
pub use private_names::private_prefix;
pub use progress::{Progress, ProgressSink};
pub use project_files::ProjectFiles;
pub use pull::{PullError, PullProblem};
pub use push::{Extent, PushError, Pushed};
pub use record::RecordError;
pub use reference::{HELLO_REFERENCE, ParseReferenceError, Reference};
pub use registry::{
    ConnectionError, FoundRepository, ManifestError, Manifests, ParseAuthError, Proxies,
    RegistryAuth, RegistryConfig, RegistryConfigError, RegistryError, ResolveError,
    mask_credentials,
};
pub use remote_cache::{BlobSource, CacheError, PackedCache, RemoteCache, Steps};
pub use remove::{ImageUser, Removal, RemoveError, Removed};
pub use save::SaveError;
pub use store::{ImageStore, TagError};
pub use unpack::{TarError, UnpackError, UnpackLimits};
