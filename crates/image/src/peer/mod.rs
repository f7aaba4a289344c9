//! Transfers images between the stores of two nodes.
//!
//! The caller supplies the connections and decides which image a connection may read. The receiver trusts only the
//! digest in the image's reference: it verifies the manifests, then the configuration, then each layer's uncompressed
//! content. Layers are requested by `diff_id`, because two nodes may have compressed the same layer differently.

mod documents;
mod fetch;
mod partial;
mod protocol;
mod serve;

pub use self::{
    fetch::{FetchError, Peer, PeerFailure, is_shareable},
    protocol::{PeerError, PeerStream},
    serve::{Access, PeerServer},
};
