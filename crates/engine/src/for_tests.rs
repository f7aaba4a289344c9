//! An engine for tests that need neither a supervisor nor the kernel's networking.

use std::{net::Ipv6Addr, path::Path};

use shoal_image::{ImageConfig, ImageStore};
use shoal_network::{Datapath, Ipv6Net};
use shoal_runtime::{Runtime, RuntimeConfig};

use crate::{engine::Engine, startup::EngineConfig, volumes::Volumes};

/// Opens an engine with a fake runtime that keeps its files in `dir`.
pub async fn fake_engine(dir: &Path) -> Engine {
    let runtime = Runtime::fake(RuntimeConfig {
        exec_root: dir.join("run"),
        state_root: dir.join("containers"),
        supervisor_exe: dir.join("unused"),
        cgroup_parent: "unused".to_owned(),
        storage_driver: None,
    });
    let images = ImageStore::open(ImageConfig::new(dir.join("images"))).await;
    let uplinks = Ipv6Net::containing(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0), 64);
    let engine = Engine::open(EngineConfig {
        dir: dir.join("engine"),
        volatile: dir.join("volatile"),
        volumes: Volumes::open(dir.join("volumes")).expect("the directory is writable"),
        images: images.expect("the directory is writable"),
        runtime: runtime.expect("the directory is absolute and short"),
        datapath: Datapath::inert(uplinks.expect("64 is a valid prefix length")),
        hostname: "node".to_owned(),
        search: Vec::new(),
        log: Default::default(),
        defaults: Default::default(),
        networks: Default::default(),
        host_subnets: Vec::new(),
        socket: None,
        usage_interval: shoal_types::wire::NodeUsage::INTERVAL,
    });
    engine.expect("the directory is writable")
}
