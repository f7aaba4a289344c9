//! The result of a build: an image that is not yet in the node's store.

use std::{
    fmt,
    io::{self, Write},
};

use shoal_engine::{
    Engine, Tree,
    image::{BuildStore, ImageId},
};
use shoal_types::text::error_chain;

use crate::{
    copy::{self, Overrides},
    error::BuildError,
    layer::LayerWriter,
    state::State,
};

/// A built image. Its layers are kept until it is dropped.
pub struct Built {
    /// The ID that the image has once it is stored.
    pub id: ImageId,
    /// The build arguments that no `ARG` declares.
    pub unused_args: Vec<String>,
    pub(crate) configuration: Vec<u8>,
    pub(crate) state: State,
    pub(crate) engine: Engine,
    pub(crate) store: BuildStore,
}

impl fmt::Debug for Built {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Built")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl Built {
    /// Stores the image on the node with `tags`.
    pub async fn store(&self, tags: &[String]) -> Result<(), BuildError> {
        let stored = self.store.assemble(self.configuration.clone(), tags);
        let stored = stored.await;
        stored.map_err(|error| BuildError::Failed(error_chain(&error)))?;
        Ok(())
    }

    /// The configuration document of the image.
    pub fn configuration(&self) -> &[u8] {
        &self.configuration
    }

    pub fn files(&self) -> io::Result<Tree> {
        self.engine.tree(&self.state.lower)
    }

    /// Writes all files as one archive.
    pub fn archive(&self, out: impl Write) -> io::Result<()> {
        let (files, nothing) = (self.files()?, Tree::nothing());
        let items = copy::select_one(&files, "/", "/")?;
        let mut archive = LayerWriter::new(out, &nothing, (0, 0), 0);
        copy::write(&files, &items, Overrides::default(), &mut archive)?;
        archive.finish()?.flush()
    }
}
