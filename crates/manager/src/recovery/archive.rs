//! Asks the agent of the leader's own node to write or read a cluster backup or a restore point.

use shoal_raft_store::State;
use shoal_transport::{
    clock,
    codec::MAX_ENCODED_BYTES,
    stream::{Stream, read_frame, write_frame},
};
use shoal_types::{
    NodeId,
    object::{File, Point},
    wire::{
        Open,
        backup::Repository,
        recovery::{Layout, Part, Request},
    },
};

use super::content::{self, Content, Files};
use crate::{Control, error_chain, hub::Hub, transfer::relay};

const NO_RESULT: &str = "the leader's node reported no result";
const POINT: &str = "point.json";

/// Backs up `state`, for a project with its point and generation. Returns the ID and the size.
pub(crate) async fn back_up(
    control: &Control,
    state: &State,
    node: NodeId,
    repository: Repository,
    run: &str,
    point: Option<(&Point, u64)>,
) -> Result<(String, u64), String> {
    let cluster = state.cluster().ok_or("there is no cluster")?.id;
    let state = &crate::projects::forks::without_forks(state);
    let (mut files, images) = (content::encode(state)?, content::images(state));
    if let Some((point, _)) = point {
        files.insert(POINT.to_owned(), content::to_json(point)?);
    }

    let request = Request::Save {
        repository,
        cluster,
        epoch: point.map_or(0, |(_, generation)| generation),
        run: run.to_owned(),
        time: point.map_or_else(clock::now, |(point, _)| point.at),
        images: images.keys().cloned().collect(),
        layout: Layout::SeparateBlobs,
    };
    let mut stream = open(&control.hub, node, &request).await?;
    let parts: Vec<Part> = files
        .into_iter()
        .map(|(path, data)| Part::File(path, File::new(data)))
        .chain([Part::End])
        .collect();
    for part in parts {
        write_frame(&mut stream, &part)
            .await
            .map_err(|error| error_chain(&error))?;
    }

    let Part::Saved { id, bytes, missing } = receive(&mut stream).await? else {
        return Err(NO_RESULT.to_owned());
    };
    match missing
        .iter()
        .find(|image| images.get(*image) == Some(&true))
    {
        None => Ok((id, bytes)),
        Some(image) => Err(format!(
            "the backup lacks the image {image}, which the leader could not fetch: build or load it again"
        )),
    }
}

pub(super) async fn read(
    hub: &Hub,
    node: NodeId,
    repository: Repository,
    id: String,
) -> Result<Content, String> {
    content::decode(&read_files(hub, node, repository, id).await?)
}

/// Returns a project's restore point, and the project's objects at that moment.
pub(crate) async fn read_point(
    hub: &Hub,
    node: NodeId,
    repository: Repository,
    id: &str,
) -> Result<(Point, State), String> {
    let files = read_files(hub, node, repository, id.to_owned()).await?;
    let state = content::decode(&files)?.state;
    let point = files
        .get(POINT)
        .and_then(|bytes| serde_json::from_slice(bytes).ok());
    Ok((
        point.ok_or_else(|| format!("it has no valid {POINT}"))?,
        state,
    ))
}

async fn read_files(
    hub: &Hub,
    node: NodeId,
    repository: Repository,
    id: String,
) -> Result<Files, String> {
    let mut stream = open(hub, node, &Request::Read { repository, id }).await?;
    let mut files = Files::new();
    while let Part::File(path, file) = receive(&mut stream).await? {
        files.insert(path, file.data);
    }
    Ok(files)
}

/// Stores the images of the backup of `lost` on `node`.
pub(crate) async fn load_images(
    hub: &Hub,
    node: NodeId,
    repository: Repository,
    id: String,
    lost: &State,
) -> Result<(), String> {
    let mut images = content::images(lost);
    if images.is_empty() {
        return Ok(());
    }

    images.retain(|_, is_current| *is_current);
    let images = images.into_keys().collect();
    let mut stream = open(
        hub,
        node,
        &Request::LoadImages {
            repository,
            id,
            images,
        },
    )
    .await?;
    receive(&mut stream).await.map(drop)
}

async fn open(hub: &Hub, node: NodeId, request: &Request) -> Result<Stream, String> {
    // After an election, the agent must first connect to the new leader.
    let opened = relay::open(hub, node, &Open::Recovery).await;
    let mut stream = opened.map_err(|_| "timed out waiting for the leader's node to connect")?;
    let written = write_frame(&mut stream, request).await;
    written.map_err(|error| error_chain(&error))?;
    Ok(stream)
}

async fn receive(stream: &mut Stream) -> Result<Part, String> {
    match read_frame(stream, MAX_ENCODED_BYTES).await {
        Ok(Some(Part::Failed(message))) => Err(message),
        Ok(Some(part)) => Ok(part),
        Ok(None) => Err(NO_RESULT.to_owned()),
        Err(error) => Err(error_chain(&error)),
    }
}
