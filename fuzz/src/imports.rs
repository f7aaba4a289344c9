//! The modules that the included parsers import from their crates' roots.
//!
//! A module is the real source file if that needs few dependencies, and a stand-in otherwise.

// For the router's parsers.

#[path = "../../crates/router/src"]
mod router {
    pub mod failure;
    pub mod limits;
    pub mod client {
        pub mod id;
        pub mod request;
    }
    pub mod routing {
        pub mod path;
        pub mod snapshot {
            /// A routing table that trusts the proxies on loopback addresses.
            pub struct Snapshot;

            impl Snapshot {
                pub fn trusts(&self, peer: std::net::IpAddr) -> bool {
                    peer.is_loopback()
                }
            }
        }
    }
}
pub use router::{client, failure, routing};

pub mod limits {
    pub(crate) use super::{build::limits::*, router::limits::*};
}

// For the Dockerfile parser and the tar reader.

#[path = "../../crates/build/src"]
mod build {
    pub mod limits;
    pub mod text;
    pub mod units;
}
pub use build::{text, units};
pub use shoal_image_name::digest;

#[path = "../../crates/image/src"]
pub mod image {
    pub mod dockerfile;
    pub mod words;
}

// For the Go templates.

#[path = "../../crates/api-types/src/percent.rs"]
pub mod percent;

#[path = "../../crates/compose/src/syntax/float.rs"]
pub mod syntax;

pub mod opts {
    pub use std::convert::identity as GoDuration;

    pub fn int(text: &str) -> Result<i64, std::num::ParseIntError> {
        text.parse()
    }
}

pub mod output {
    pub mod human {
        pub fn go_time(time: Option<jiff::Timestamp>, _: jiff::tz::TimeZone) -> String {
            format!("{time:?}")
        }
    }
}

// For the DNS server.

#[path = "../../crates/network/src"]
mod network {
    pub mod model;
    pub mod subnet6;
}
pub use network::{model, subnet6};

pub mod ipv6 {
    pub enum Addresses<'a> {
        Following(Prefix),
        Own(&'a super::subnet6::Subnet6),
    }

    pub struct Prefix;

    impl Prefix {
        pub fn of(_: &str) -> Self {
            Self
        }
    }
}

pub mod check {
    pub fn fold_names<T: Clone>(names: &T) -> T {
        names.clone()
    }
}
