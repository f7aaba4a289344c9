//! The calls of `shoal migrate`.

use futures_util::FutureExt;
use serde_json::Value;

use crate::{
    client::{
        call::{Call, Client, collect},
        connection::Hijacked,
    },
    wire,
};

impl Client {
    /// Returns all fields of a response of Docker, including those that Shoal does not know.
    pub fn get_untyped(&self, path: &[&str]) -> Call<Value> {
        self.get(path).read_with(|response| {
            async { Ok(wire::json::parse(&collect(response).await?)?) }.boxed()
        })
    }

    pub fn post_untyped(&self, path: &[&str], body: &Value) -> Call<()> {
        self.post(path).json(body)
    }

    /// Fails with status 409 if [`Self::receive_volume`] would overwrite other data.
    pub fn volume_space(&self, volume: &str, node: &str, origin: &str) -> Call<wire::VolumeSpace> {
        self.receive(volume, node, origin).decode()
    }

    /// Opens the stream for one pass from the Docker host `origin`.
    pub fn receive_volume(&self, volume: &str, node: &str, origin: &str) -> Call<Hijacked> {
        self.receive(volume, node, origin).upgrade("tcp")
    }

    fn receive(&self, volume: &str, node: &str, origin: &str) -> Call<()> {
        self.post(&["volumes", volume, "receive"])
            .query("node", node)
            .query("origin", origin)
    }
}
