//! Writes and reads the backup of the cluster or of a project, for the leader on this node.
//!
//! The backup is one tar archive: the leader's files, followed by the entries of an image archive.
//! It stays in memory, so no secret is written to a disk. The images' blobs are separate files
//! beside it, which restic reads only once. Older backups have them inside instead.

use std::{error::Error, io};

use shoal_engine::{Engine, image::ProgressSink};
use shoal_storage::restic::{Restic, Tags};
use shoal_transport::{
    codec::MAX_ENCODED_BYTES,
    stream::{Stream, read_frame, write_frame},
};
use shoal_types::{
    object::File,
    project_files,
    text::error_chain,
    wire::{
        ImageFetch,
        backup::Backup,
        recovery::{Part, Request},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
    sync::Semaphore,
};
use tracing::{debug, warn};

use crate::{backups, images::ClusterImages};

const ARCHIVE: &str = "/cluster.tar";
/// An empty entry that marks an archive whose blobs are in the backup's directory `/blobs`.
const SEPARATE_BLOBS: &str = "separate-blobs";
/// The leader's node saves the restore points of all projects, and each restic needs about 100 MiB.
static SAVES: Semaphore = Semaphore::const_new(3);
/// The first entry of an image archive.
const IMAGES_START: &[u8] = b"oci-layout";
/// The name under which the backup uses its images.
const HOLDER: &str = "backup";
const BLOCK: usize = 512;
const PIPE_BYTES: usize = 256 << 10;

/// An error with its causes, as it is reported to the leader.
struct Failed(String);

impl<E: Error + 'static> From<E> for Failed {
    fn from(error: E) -> Self {
        Self(error_chain(&error))
    }
}

type Result<T> = std::result::Result<T, Failed>;

pub(crate) async fn serve(engine: &Engine, images: &ClusterImages, mut stream: Stream) {
    let result = Box::pin(execute(engine, images, &mut stream)).await;
    let last = result.unwrap_or_else(|error| Part::Failed(error.0));
    if let Err(error) = write_frame(&mut stream, &last).await {
        debug!(%error, "failed to report the result of a request for the cluster backup");
    }
}

async fn execute(engine: &Engine, peers: &ClusterImages, stream: &mut Stream) -> Result<Part> {
    let request: Option<Request> = read_frame(stream, MAX_ENCODED_BYTES).await?;
    match request.ok_or_else(|| Failed("the leader sent no request".into()))? {
        Request::Save {
            repository,
            cluster,
            epoch,
            run,
            time,
            images,
            layout: _,
        } => {
            // Opening the repository takes long enough for a preview to be removed.
            let mut leases = Vec::new();
            for image in &images {
                leases.extend(engine.images().lease(image, HOLDER).await);
            }

            let files = receive_files(stream).await?;
            let restic = backups::open(engine, &repository).await?;
            let tags = Tags {
                cluster,
                epoch,
                run,
                time,
            };
            let work = save(engine, peers, &restic, &tags, files, images);
            let saved = until_closed(stream, work).await;
            drop(leases);
            saved
        }
        Request::Read { repository, id } => {
            let restic = backups::open(engine, &repository).await?;
            let (mut writer, mut reader) = duplex(PIPE_BYTES);
            // The images are not needed, so restic is stopped when the files have arrived.
            let (files, _) = tokio::select! {
                Err(error) = dump(&restic, &id, ARCHIVE, &mut writer) => return Err(error),
                read = read_files(&mut reader) => read?,
            };
            for file in files {
                write_frame(stream, &file).await?;
            }
            Ok(Part::End)
        }
        Request::LoadImages {
            repository,
            id,
            images,
        } => {
            let restic = backups::open(engine, &repository).await?;
            until_closed(stream, load_images(engine, &restic, &id, &images)).await
        }
    }
}

/// Runs `work`, unless the leader cancels it by closing the stream.
async fn until_closed(
    stream: &mut Stream,
    work: impl Future<Output = Result<Part>>,
) -> Result<Part> {
    tokio::select! {
        result = work => result,
        _closed = stream.read_u8() => Err(Failed("the leader cancelled the request".into())),
    }
}

/// Returns the leader's files as tar entries, without the end of an archive.
async fn receive_files(stream: &mut Stream) -> Result<Vec<u8>> {
    let mut builder = tar::Builder::new(Vec::new());
    loop {
        let (path, file) = match read_frame(stream, MAX_ENCODED_BYTES).await? {
            Some(Part::File(path, file)) => (path, file),
            Some(Part::End) => return Ok(std::mem::take(builder.get_mut())),
            _ => return Err(Failed("the leader did not send all files".into())),
        };

        append(&mut builder, &path, &file.data)?;
    }
}

fn append(builder: &mut tar::Builder<Vec<u8>>, path: &str, data: &[u8]) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(data.len() as u64);
    builder.append_data(&mut header, path, data)
}

async fn save(
    engine: &Engine,
    peers: &ClusterImages,
    restic: &Restic,
    tags: &Tags,
    files: Vec<u8>,
    images: Vec<String>,
) -> Result<Part> {
    let (mut leases, mut missing) = (Vec::new(), Vec::new());
    for image in images {
        let fetch = ImageFetch {
            image,
            registry_auth: None,
            is_cluster_image: true,
        };
        match peers.prefetch(&fetch).await {
            Ok(()) => match engine.images().lease(&fetch.image, HOLDER).await {
                Ok(lease) => leases.push(lease),
                Err(_removed) => missing.push(fetch.image),
            },
            Err(error) => {
                let error = error_chain(&error);
                warn!(
                    image = fetch.image,
                    error, "failed to fetch an image for the cluster backup"
                );
                missing.push(fetch.image);
            }
        }
    }

    let ids: Vec<String> = leases.iter().map(|image| image.id.to_string()).collect();

    let _turn = SAVES.acquire().await?;
    let backup = Box::pin(save_separately(engine, restic, tags, files, &ids)).await?;

    Ok(Part::Saved {
        id: backup.id,
        bytes: backup.bytes,
        missing,
    })
}

async fn save_separately(
    engine: &Engine,
    restic: &Restic,
    tags: &Tags,
    files: Vec<u8>,
    images: &[String],
) -> Result<Backup> {
    let mut manifests = Vec::new();
    let blobs = engine
        .images()
        .save_without_blobs(images, &mut manifests)
        .await?;

    let mut builder = tar::Builder::new(files);
    if !blobs.is_empty() {
        append(&mut builder, SEPARATE_BLOBS, &[])?;
    }
    let mut archive = std::mem::take(builder.get_mut());
    archive.append(&mut manifests);

    Ok(restic
        .backup_archive((ARCHIVE, archive), blobs, tags)
        .await?)
}

/// Writes an archive to `pipe`, and closes the pipe only if the archive is complete.
async fn dump(restic: &Restic, id: &str, path: &str, pipe: &mut DuplexStream) -> Result<()> {
    restic.dump(id, path, &mut *pipe).await?;
    Ok(pipe.shutdown().await?)
}

/// Returns the leader's files, and the first block of the image archive that follows them.
async fn read_files(archive: &mut DuplexStream) -> Result<(Vec<Part>, [u8; BLOCK])> {
    let mut files = Vec::new();
    loop {
        let mut block = [0; BLOCK];
        archive.read_exact(&mut block).await?;
        let header = tar::Header::from_byte_slice(&block);
        let path = header.path_bytes().into_owned();
        if path == IMAGES_START {
            return Ok((files, block));
        }

        let size = usize::try_from(header.entry_size()?)?;
        if size > MAX_ENCODED_BYTES {
            return Err(Failed(
                "the backup contains a file that is too large".into(),
            ));
        }
        let mut data = vec![0; size.next_multiple_of(BLOCK)];
        archive.read_exact(&mut data).await?;
        data.truncate(size);
        files.push(Part::File(String::from_utf8(path)?, File::new(data)));
    }
}

async fn load_images(
    engine: &Engine,
    restic: &Restic,
    id: &str,
    references: &[String],
) -> Result<Part> {
    let store = engine.images();
    let (mut writer, mut reader) = duplex(PIPE_BYTES);
    let load = async move {
        let (files, first) = read_files(&mut reader).await?;
        let mut start = first.to_vec();
        if !files
            .iter()
            .any(|file| matches!(file, Part::File(path, _) if path == SEPARATE_BLOBS))
        {
            return load_archive(engine, start, reader).await;
        }

        // The blobs replace the two empty blocks that end the first archive.
        reader.read_to_end(&mut start).await?;
        start.truncate(start.len().saturating_sub(2 * BLOCK));
        let (mut writer, reader) = duplex(PIPE_BYTES);
        consume(
            load_archive(engine, start, reader),
            dump(restic, id, "/blobs", &mut writer),
        )
        .await
    };
    Box::pin(consume(load, dump(restic, id, ARCHIVE, &mut writer))).await?;

    for reference in references {
        if let Some((name, id)) = reference.split_once('@')
            && project_files::id_of(reference).is_none()
            && store.get(id).is_ok()
        {
            store.tag(id, name).await?;
        }
    }
    Ok(Part::End)
}

async fn load_archive(engine: &Engine, start: Vec<u8>, rest: DuplexStream) -> Result<()> {
    let archive = io::Cursor::new(start).chain(rest);
    engine
        .images()
        .load(archive, None, ProgressSink::default())
        .await?;
    Ok(())
}

/// Runs the reader and the writer of a pipe. An error of the reader, such as a full disk, also
/// breaks the pipe, so it comes first.
async fn consume(
    reader: impl Future<Output = Result<()>>,
    writer: impl Future<Output = Result<()>>,
) -> Result<()> {
    tokio::select! {
        biased;
        result = reader => result,
        Err(error) = writer => Err(error),
    }
}
