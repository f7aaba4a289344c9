//! Gives clients what was built as files, instead of keeping it as an image.

use std::{os::unix::net::UnixStream, sync::Arc};

use shoal_build::Built;
use shoal_engine::{
    error_chain,
    image::{ImageStore, Removal},
};

use super::kit::send;
use crate::buildkit::grpc::{Call, Status};

/// What is on its way from the store to the client.
const WAITING: usize = 256 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    /// The files, one by one.
    Files,
    /// The files in an archive.
    Tar,
    /// The image as `docker load` and OCI tools read it.
    Image,
}

impl Output {
    /// By BuildKit's names of exporters; `None`: another.
    pub(super) fn parse(kind: &str) -> Option<Self> {
        match kind {
            "local" => Some(Self::Files),
            "tar" => Some(Self::Tar),
            "docker" | "oci" => Some(Self::Image),
            _ => None,
        }
    }

    /// `call` is one that the client takes outputs by. An image has these names in its archive.
    pub(super) async fn send(
        self,
        built: &Arc<Built>,
        images: &ImageStore,
        names: &[String],
        call: Call,
    ) -> Result<(), Status> {
        match self {
            Self::Files => {
                let files = built
                    .files()
                    .map_err(|error| failed("open the files", error))?;
                send::files(call, files).await
            }
            Self::Tar => {
                let pair = UnixStream::pair().and_then(|(ours, theirs)| {
                    theirs.set_nonblocking(true)?;
                    Ok((ours, tokio::net::UnixStream::from_std(theirs)?))
                });
                let (ours, theirs) = pair.map_err(|error| failed("open a pipe", error))?;
                let built = built.clone();
                let packing = tokio::task::spawn_blocking(move || {
                    built.archive(std::io::BufWriter::with_capacity(WAITING, ours))
                });
                let sent = send::archive(call, theirs).await;
                let packed = packing.await;
                let packed =
                    packed.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
                // Without a reader, packing fails as well.
                sent?;
                packed.map_err(|error| failed("pack the files", error))
            }
            Self::Image => {
                let is_known = images.get(built.id.as_str()).is_ok();
                let kept = built.keep(&[]).await;
                kept.map_err(|error| Status::new(Status::UNKNOWN, error.to_string()))?;
                let (ours, theirs) = tokio::io::duplex(WAITING);
                let saving = images.save_as(&built.id, names, theirs);
                let (saved, sent) = tokio::join!(saving, send::archive(call, ours));
                if !is_known {
                    let how = Removal {
                        force: true,
                        keep_parents: true,
                    };
                    let removed = images.remove(built.id.as_str(), how, &|_| Vec::new()).await;
                    removed.map_err(|error| failed("remove the image", error))?;
                }
                sent?;
                saved.map_err(|error| failed("save the image", error))
            }
        }
    }
}

fn failed(what: &str, error: impl std::error::Error) -> Status {
    Status::new(Status::UNKNOWN, format!("{what}: {}", error_chain(&error)))
}
