//! Reads how a project's paths were deployed, and uploads its files.

use std::{
    fs,
    io::{self, BufWriter},
    sync::Arc,
};

use http::StatusCode;
use shoal_api_types::client::{Client, Endpoint, Filters};
use shoal_compose::Loaded;

use super::{retry::concurrently, survey::FullSurvey};
use crate::{
    error::{Error, Result},
    model::{desired::Desired, spec::mounts, stack::Stack},
    plan::provenance::Provenance,
    platform,
    translate::{
        forked,
        migrated::edits,
        paths::{
            Uploads,
            archive::{Archive, has_changed},
            earlier::Earlier,
            has_binds, pin,
        },
    },
};

impl Earlier {
    pub fn of(api: &Client, survey: &FullSurvey) -> Self {
        let (services, swarm) = (
            &survey.project.existing.services,
            &survey.manager.info.swarm,
        );
        // A fork cannot mount this machine's paths, unless it has copies of them. A preview must
        // get the files of its own branch.
        let has_paths = survey
            .project
            .history
            .fork
            .iter()
            .all(|fork| !fork.paths.is_empty() && !fork.keeps_routes);
        let is_checkout = survey.is_unattended;
        let is_local = has_paths
            && matches!(api.endpoint(), Endpoint::Unix(_))
            && swarm.nodes <= 1
            && !is_checkout;
        // The cluster may have rolled an update back without a client.
        let specs = services.iter().map(|old| {
            let mut spec = old.spec.clone();
            edits::mark(&mut spec, old.previous_spec.iter().flat_map(mounts));
            if let Some(fork) = &survey.project.history.fork {
                forked::restore_binds(&mut spec, fork);
            }
            spec
        });

        Self {
            services: specs.collect(),
            volumes: None,
            is_checkout,
            is_fork: survey.project.history.fork.is_some(),
            local_node: is_local.then(|| swarm.node_id.clone()),
            ..Self::default()
        }
    }

    /// Adds the volumes, which outlive their services.
    pub(crate) async fn read_volumes(&mut self, api: &Client, survey: &FullSurvey) -> Result {
        if !survey.sees_cluster {
            return Ok(());
        }

        let volumes = match &survey.volumes {
            Some(volumes) => volumes.clone(),
            None => api.swarm_volumes(&Filters::default()).await?,
        };
        let stored = volumes
            .into_iter()
            .filter(|volume| !volume.copies.is_empty());
        self.volumes = Some(stored.map(|volume| volume.name).collect());
        Ok(())
    }
}

/// Reads the facts that [`apply`] needs.
pub(crate) async fn read_earlier(
    api: &Client,
    loaded: &Loaded,
    survey: &FullSurvey,
) -> Result<Earlier> {
    let mut earlier = Earlier::of(api, survey);
    earlier
        .unchanged_binds
        .clone_from(&loaded.report.unchanged_binds);
    earlier.complete = loaded
        .attributes
        .keys()
        .map(|path| path.display().to_string())
        .collect();
    if earlier.local_node.is_some() {
        let binds = earlier.mounts().filter(|(_, mount)| mount.kind == "bind");
        let sources = binds.map(|(_, mount)| mount.source.clone());
        earlier.vanished = sources
            .filter(|path| matches!(fs::exists(path), Ok(false)))
            .collect();
    }
    if has_binds(loaded) {
        earlier.read_volumes(api, survey).await?;
    }
    Ok(earlier)
}

impl Uploads {
    /// Asks the manager which contents it has.
    pub async fn look_up(self, api: &Client, stack: &Stack<'_>) -> Result<Vec<Upload>> {
        let lookups = self.0.into_iter().map(async |(path, mut content)| {
            if content.times.iter().all(Option::is_none) {
                content.times.clear();
            }
            let archive = Archive::read(content)
                .map_err(Error::file("read"))
                .map_err(failed_upload(&path))?;
            let id = match api.project_files(stack.0, archive.digest.as_str()).await {
                Err(error) if error.is_not_found() => None,
                found => Some(found.map_err(|e| failed_upload(&path)(e.into()))?.id),
            };

            Ok(Upload { path, archive, id })
        });
        concurrently(lookups).await.into_iter().collect()
    }
}

/// The content of one path.
pub struct Upload {
    path: String,
    archive: Archive,
    /// The ID of its files image, if the manager has it.
    id: Option<String>,
}

impl Upload {
    /// Stores the content unless the manager has it, and makes the mounts refer to it.
    pub async fn send(
        self,
        api: &Client,
        stack: &Stack<'_>,
        desired: &mut Desired,
        provenance: &mut Provenance,
    ) -> Result {
        let archive = Arc::new(self.archive);
        let content = &archive.content;
        let id = if let Some(id) = self.id {
            id
        } else {
            let stored = archive.clone().upload(api, stack.0).await;
            stored.map_err(failed_upload(&self.path))?
        };

        let mut timed = None;
        if !content.times.is_empty() {
            let times = serde_json::to_vec(&content.times).expect("times are plain data");
            let store = api.store_project_files(stack.0, archive.digest.as_str());
            let stored = store.flag("times", true).tar(io::Cursor::new(times)).await;
            timed = Some(
                stored
                    .map_err(|error| failed_upload(&self.path)(error.into()))?
                    .id,
            );
        }

        let id = pin(desired, &self.path, &id, timed.as_deref());
        provenance.add(id, move || archive.content.sources());
        Ok(())
    }
}

fn failed_upload(path: &str) -> impl Fn(Error) -> Error {
    move |error| error.wrap(format!("failed to send {path}: "), "; nothing was deployed")
}

impl Archive {
    /// Sends the parts that the manager lacks, and returns the ID of the files image.
    async fn upload(self: Arc<Self>, api: &Client, stack: &str) -> Result<String> {
        let (mut parts, digest) = (self.parts.clone(), self.digest.as_str());
        if parts.len() > 1 {
            let digests: Vec<_> = parts.iter().map(|part| part.digest.as_str()).collect();
            let missing = api.missing_parts(stack, digest, &digests).await?;
            for stored in parts
                .iter_mut()
                .filter(|part| !missing.contains(&part.digest))
            {
                stored.size = 0;
            }
        }

        let store = api
            .store_project_files(stack, digest)
            .flag("parts", parts.len() > 1);
        let (reader, writer) = io::pipe().map_err(Error::file("pipe"))?;
        let reader = platform::async_reader(reader).map_err(Error::file("pipe"))?;
        let (archive, writer) = (self.clone(), BufWriter::with_capacity(64 << 10, writer));
        // If this fails or a file has changed, the manager refuses the archive for its digest.
        std::thread::spawn(move || archive.write(&parts, writer));

        let stored = store.tar(reader).await.map_err(|error| {
            let is_refused = error.status() == Some(StatusCode::BAD_REQUEST.as_u16());
            match is_refused.then(|| self.content.changed_file()).flatten() {
                Some(path) => Error::message(has_changed(path)),
                None => error.into(),
            }
        });
        Ok(stored?.id)
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::{collections::BTreeMap, path::Path, time::SystemTime};

    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::UnixListener,
    };

    use super::*;
    use crate::translate::paths::content::{Content, DEFAULT_MAX_BYTES, Options};

    /// Lists a directory with the file `rows`, calls `change` with that file, and sends the
    /// directory to a manager that refuses it. Returns the error.
    async fn refusal(change: fn(&Path)) -> String {
        let root = tempfile::tempdir().unwrap();
        let (socket, data) = (root.path().join("socket"), root.path().join("data"));
        let rows = data.join("rows");
        fs::create_dir(&data).unwrap();
        fs::write(&rows, "1").unwrap();
        let file = fs::File::options().write(true).open(&rows).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();

        let options = Options {
            is_data: true,
            is_sent_once: true,
            keeps_attributes: false,
            max_bytes: DEFAULT_MAX_BYTES,
            excluded: &[],
            owner: (0, 0),
            attributes: &BTreeMap::new(),
        };
        let archive = Archive::read(Content::read(&data, &options).unwrap()).unwrap();
        change(&rows);

        let listener = UnixListener::bind(&socket).unwrap();
        let manager = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n0\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            let response = b"HTTP/1.1 400 X\r\nContent-Length: 7\r\n\r\nrefused";
            stream.write_all(response).await.unwrap();
        };
        let api = Client::new(Endpoint::Unix(socket));
        let ((), stored) = tokio::join!(manager, Arc::new(archive).upload(&api, "shop"));
        stored.unwrap_err().to_string()
    }

    #[tokio::test]
    async fn a_file_that_changes_before_its_upload_is_named() {
        let changes: [fn(&Path); 3] = [
            |rows| fs::write(rows, "2").unwrap(),
            |rows| fs::write(rows, "longer").unwrap(),
            |rows| fs::remove_file(rows).unwrap(),
        ];
        for change in changes {
            let error = refusal(change).await;
            assert!(error.contains("/data/rows has changed"), "{error}");
        }

        let error = refusal(|rows| fs::write(rows.with_file_name("new"), "").unwrap()).await;
        assert!(error.ends_with("refused"), "{error}");
    }
}
