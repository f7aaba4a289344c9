//! The processes of a node's DNS resolver.

use std::{collections::BTreeSet, fs};

use crate::{
    Host,
    process::{parent_of, processes},
};

impl Host {
    /// Returns the PIDs of this host's resolvers and of their openers.
    pub fn dns_pids(&self) -> Vec<u32> {
        let expected = ["dns-resolver".to_owned(), self.path("run/dns")];
        processes(|words| words.get(1..3) == Some(&expected[..]))
    }

    /// Returns the PIDs of this host's resolvers. A resolver is the parent of its opener.
    pub fn resolver_pids(&self) -> Vec<u32> {
        let all = self.dns_pids();
        let parents = all.iter().map(|pid| parent_of(*pid));
        parents.filter(|parent| all.contains(parent)).collect()
    }

    /// Returns the network namespaces that the resolvers keep open.
    pub fn dns_clients(&self) -> BTreeSet<String> {
        let resolvers = self.resolver_pids().into_iter();
        let directories = resolvers.filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
        let targets = directories
            .flatten()
            .filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
        let targets = targets.map(|target| target.to_string_lossy().into_owned());
        targets
            .filter(|target| target.starts_with("net:"))
            .collect()
    }
}
