//! The endpoints of images and builds.

use crate::{
    client::{
        call::{Call, Client},
        connection::Hijacked,
        options::Filters,
        stream::{ByteStream, JsonStream},
    },
    wire,
};

impl Client {
    pub fn images(&self, filters: &Filters) -> Call<Vec<wire::ImageSummary>> {
        self.get(&["images", "json"]).filters(filters).decode()
    }

    pub fn image(&self, image: &str) -> Call<wire::ImageInspect> {
        self.get(&["images", image, "json"]).decode()
    }

    pub fn image_history(&self, image: &str) -> Call<Vec<wire::History>> {
        self.get(&["images", image, "history"]).decode()
    }

    pub fn search_images(&self, term: &str) -> Call<Vec<wire::SearchResult>> {
        self.get(&["images", "search"]).query("term", term).decode()
    }

    /// Looks an image up in its registry without pulling it.
    pub fn distribution(&self, image: &str, auth: Option<&str>) -> Call<wire::Distribution> {
        self.get(&["distribution", image, "json"])
            .registry_auth(auth)
            .decode()
    }

    /// Reads the configuration of an image, without pulling it.
    pub fn image_traits(
        &self,
        image: &str,
        auth: Option<&str>,
    ) -> Call<shoal_types::behavior::ImageTraits> {
        self.get(&["swarm", "image-traits"])
            .query("image", image)
            .registry_auth(auth)
            .decode()
    }

    pub fn pull_image(&self, image: &str, auth: Option<&str>) -> Call<JsonStream<wire::Progress>> {
        let call = self.post(&["images", "create"]).query("fromImage", image);
        call.registry_auth(auth).lines()
    }

    pub fn push_image(&self, image: &str, auth: Option<&str>) -> Call<JsonStream<wire::Progress>> {
        self.post(&["images", image, "push"])
            .registry_auth(auth)
            .lines()
    }

    /// Imports an image from `source`, which is a URL, or `-` for an archive that is attached with [`Call::tar`].
    pub fn import_image(&self, source: &str) -> Call<JsonStream<wire::Progress>> {
        self.post(&["images", "create"])
            .query("fromSrc", source)
            .lines()
    }

    /// Finds the image of an archive that [`Self::store_project_files`] has stored on this manager.
    pub fn project_files(&self, stack: &str, digest: &str) -> Call<wire::Committed> {
        let call = self.get(&["project-files"]).query("stack", stack);
        call.query("digest", digest).decode()
    }

    /// Stores an archive of a project's files as an image. Attach it with [`Call::tar`].
    pub fn store_project_files(&self, stack: &str, digest: &str) -> Call<wire::Committed> {
        let call = self.post(&["project-files"]).query("stack", stack);
        call.query("digest", digest).decode()
    }

    /// Returns those `parts` of the archive `digest` that this manager lacks.
    pub fn missing_parts(&self, stack: &str, digest: &str, parts: &[&str]) -> Call<Vec<String>> {
        let call = self
            .post(&["project-files", "missing"])
            .query("stack", stack);
        call.query("digest", digest).json(&parts).decode()
    }

    /// Loads images from an archive. Attach the archive with [`Call::tar`].
    pub fn load_images(&self) -> Call<JsonStream<wire::Progress>> {
        self.post(&["images", "load"]).lines()
    }

    pub fn save_images(&self, images: &[String]) -> Call<ByteStream> {
        if let [image] = images {
            return self.get(&["images", image, "get"]).bytes();
        }
        let call = self.get(&["images", "get"]).bytes();
        images
            .iter()
            .fold(call, |call, image| call.query("names", image))
    }

    pub fn tag_image(&self, image: &str, repository: &str, tag: &str) -> Call<()> {
        self.post(&["images", image, "tag"])
            .query("repo", repository)
            .query("tag", tag)
    }

    /// Copies an image from another node to the manager.
    pub fn share_image(&self, image: &str, node: &str) -> Call<()> {
        self.post(&["images", image, "share"]).query("from", node)
    }

    pub fn remove_image(&self, image: &str, force: bool) -> Call<Vec<wire::DeleteItem>> {
        self.delete(&["images", image])
            .flag("force", force)
            .decode()
    }

    pub fn prune_images(&self, filters: &Filters) -> Call<wire::ImagesPruned> {
        self.post(&["images", "prune"]).filters(filters).decode()
    }

    pub fn prune_builds(&self, all: bool, filters: &Filters) -> Call<wire::BuildsPruned> {
        self.post(&["build", "prune"])
            .flag("all", all)
            .filters(filters)
            .decode()
    }

    /// Opens the connection on which builds request files and credentials from this client. The daemon caches the files of
    /// sessions with the same `shared_key`.
    pub fn build_session(&self, id: &str, shared_key: &str) -> Call<Hijacked> {
        self.post(&["session"])
            .header("x-docker-expose-session-uuid", id)
            .header("x-docker-expose-session-sharedkey", shared_key)
            .upgrade("h2c")
    }

    /// Opens a gRPC connection to the builder.
    pub fn build_control(&self) -> Call<Hijacked> {
        self.post(&["grpc"]).upgrade("h2c")
    }
}
