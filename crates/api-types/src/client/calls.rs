//! The endpoints of the API, with their request and response types. Optional query parameters are added to the returned [`Call`].

mod alerts;
mod backups;
mod containers;
mod deployments;
mod follow;
mod images;
mod logs;
mod migration;
mod networks;
mod one_off;
mod overview;
mod plugins;
mod points;
mod recovery;
mod routes;
mod snapshots;
mod stacks;
mod swarm;
mod system;
mod team;
mod tokens;
mod usage;
mod variables;
mod volumes;

use futures_util::{FutureExt, future};
use http::Method;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    call::{Call, Client, collect},
    editable::Editable,
    options::LogOptions,
    stream::{ByteStream, JsonStream, LogFrames},
};
use crate::wire;

impl Client {
    fn get(&self, path: &[&str]) -> Call<()> {
        self.call(Method::GET, path)
    }

    fn post(&self, path: &[&str]) -> Call<()> {
        self.call(Method::POST, path)
    }

    fn delete(&self, path: &[&str]) -> Call<()> {
        self.call(Method::DELETE, path)
    }

    fn update(&self, path: &[&str], version: wire::Version, spec: &impl Serialize) -> Call<()> {
        self.post(path)
            .query("version", version.index.to_string())
            .json(spec)
    }

    fn logs(&self, path: &[&str], options: &LogOptions) -> Call<LogFrames> {
        self.get(path)
            .flag("stdout", options.stdout)
            .flag("stderr", options.stderr)
            .flag("follow", options.follow)
            .flag("timestamps", options.timestamps)
            .flag("details", options.details)
            .query("since", &options.since)
            .query("until", &options.until)
            .query("tail", &options.tail)
            .stream_with(|response| future::ok(LogFrames::new(response)).boxed())
    }
}

impl<T: Serialize + DeserializeOwned + 'static> Call<T> {
    fn editable(self) -> Call<Editable<T>> {
        self.read_with(|response| {
            async { Ok(Editable::decode(&collect(response).await?)?) }.boxed()
        })
    }
}

impl Call<()> {
    fn lines<T: DeserializeOwned + 'static>(self) -> Call<JsonStream<T>> {
        self.stream_with(|response| future::ok(JsonStream::new(response)).boxed())
    }

    fn bytes(self) -> Call<ByteStream> {
        self.stream_with(|response| future::ok(ByteStream::new(response)).boxed())
    }
}
