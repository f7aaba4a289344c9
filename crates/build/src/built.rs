//! The result of a build: an image that is not yet in the node's store.

use std::{
    io::{self, Write},
    sync::Arc,
};

use serde_json::json;
use shoal_engine::{
    Engine, Tree,
    image::{BuildStore, Digest, ImageId, Platform, Steps},
};
use shoal_types::text::error_chain;

use crate::{
    copy::{self, Overrides},
    error::BuildError,
    layer::LayerWriter,
    state::{State, key},
};

/// The result of a build for one platform.
pub(crate) struct PlatformImage {
    pub(crate) platform: Platform,
    pub(crate) state: State,
    /// The steps of all stages that were built.
    pub(crate) all_steps: Steps,
    /// Overrides the creation time.
    pub(crate) epoch: Option<String>,
    pub(crate) author: Option<String>,
}

impl PlatformImage {
    fn configuration(&self) -> Vec<u8> {
        self.state
            .document(self.epoch.as_deref(), self.author.as_deref())
    }
}

/// A built image, for one or more platforms. Its layers are kept until it is dropped.
#[derive(derive_more::Debug)]
#[debug("Built({id:?})")]
pub struct Built {
    /// The ID that the image has once it is stored. Of several platforms, this is the node's own, or else the first.
    pub id: ImageId,
    /// The build arguments that no `ARG` declares.
    pub unused_args: Vec<String>,
    /// The configuration document that `id` names.
    configuration: Vec<u8>,
    /// In the order of the request. Never empty.
    images: Vec<PlatformImage>,
    engine: Engine,
    store: Arc<BuildStore>,
}

impl Built {
    pub(crate) fn new(
        engine: Engine,
        store: Arc<BuildStore>,
        mut images: Vec<PlatformImage>,
        unused_args: Vec<String>,
    ) -> Self {
        if images.len() > 1 {
            let members = images.iter();
            let members =
                members.map(|image| (&image.platform, Digest::of(&image.configuration())));
            let key = key(&json!(members.collect::<Vec<_>>()));
            for image in &mut images {
                image.state.set_platforms_key(&key);
            }
        }
        let stored = best(&images, &Platform::host()).unwrap_or(&images[0]);
        let configuration = stored.configuration();
        Self {
            id: ImageId(Digest::of(&configuration)),
            unused_args,
            configuration,
            images,
            engine,
            store,
        }
    }

    pub fn is_multi_platform(&self) -> bool {
        self.images.len() > 1
    }

    /// Stores the image on the node with `tags`.
    pub async fn store(&self, tags: &[String]) -> Result<(), BuildError> {
        let mut index = Vec::new();
        if self.is_multi_platform() {
            for image in &self.images {
                index.push((image.platform.clone(), image.configuration()));
            }
        }
        let stored = self.store.assemble(self.configuration.clone(), index, tags);
        let stored = stored.await;
        stored.map_err(|error| BuildError::Failed(error_chain(&error)))?;
        Ok(())
    }

    /// Returns the steps that have built the image, for a cache export. Without `all_stages`, the stages that the target only copies
    /// from are omitted.
    pub fn steps(&self, all_stages: bool) -> Steps {
        let of_image = |image: &PlatformImage| {
            if all_stages {
                image.all_steps.clone()
            } else {
                image.state.steps()
            }
        };
        self.images.iter().flat_map(of_image).collect()
    }

    /// The handle that keeps the layers of the build.
    pub fn layers(&self) -> &BuildStore {
        &self.store
    }

    /// The configuration document of the image.
    pub fn configuration(&self) -> &[u8] {
        &self.configuration
    }

    /// Returns the image that another build uses as a context for `platform`. A single image serves every platform.
    pub(crate) fn state_for(&self, platform: &Platform) -> Result<&State, BuildError> {
        let image = match &self.images[..] {
            [only] => Some(only),
            several => best(several, platform),
        };
        let missing =
            || format!("the build that provides this context has no image for {platform}");
        Ok(&image.ok_or_else(|| BuildError::Request(missing()))?.state)
    }

    /// Returns the files of each platform, sorted by the name of their output directory, such as `linux_arm64`. The name is empty
    /// if there is only one platform.
    pub fn files(&self) -> io::Result<Vec<(String, Tree)>> {
        let mut all = Vec::new();
        for image in &self.images {
            let name = match self.images.len() {
                1 => String::new(),
                _ => image.platform.to_string().replace('/', "_"),
            };
            all.push((name, self.engine.tree(&image.state.lower)?));
        }
        all.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(all)
    }

    /// Writes all [files](Self::files) as one archive.
    pub fn archive(&self, out: impl Write) -> io::Result<()> {
        let nothing = Tree::nothing();
        let mut archive = LayerWriter::new(out, &nothing, (0, 0), 0);
        for (directory, files) in self.files()? {
            let items = copy::select_one(&files, "/", &format!("/{directory}"))?;
            copy::write(&files, &items, Overrides::default(), &mut archive)?;
        }
        archive.finish()?.flush()
    }
}

/// Returns the image that is built for `wanted`, or else one that runs there.
fn best<'a>(images: &'a [PlatformImage], wanted: &Platform) -> Option<&'a PlatformImage> {
    let fitting = images.iter().find(|image| image.platform.fits(wanted));
    fitting.or_else(|| images.iter().find(|image| image.platform.runs_on(wanted)))
}
