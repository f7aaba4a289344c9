//! Requests through a node's router, and the router's processes.

use std::net::IpAddr;

use crate::{Host, Network, Output, command::run, process::processes, wait_for};

impl Host {
    /// Returns the PIDs of this host's holder and workers.
    pub fn router_pids(&self) -> Vec<u32> {
        [self.holder_pids(), self.worker_pids()].concat()
    }

    pub fn holder_pids(&self) -> Vec<u32> {
        self.pids_of("router-holder")
    }

    pub fn worker_pids(&self) -> Vec<u32> {
        self.pids_of("router-worker")
    }

    fn pids_of(&self, role: &str) -> Vec<u32> {
        let expected = [role.to_owned(), self.path("run/router")];
        processes(|words| words.get(1..3) == Some(&expected[..]))
    }
}

impl Network {
    /// Runs curl with `arguments`, connecting to `router` for every host name. A status of 400 or more is a failure.
    pub fn curl_via(&self, router: impl Into<IpAddr>, arguments: &[&str]) -> Output {
        let target = match router.into() {
            IpAddr::V4(addr) => format!("::{addr}:"),
            IpAddr::V6(addr) => format!("::[{addr}]:"),
        };
        let mut curl = self.command("curl");
        curl.args(["-sS", "--fail", "--noproxy", "*", "--max-time", "30"]);
        curl.args(["--connect-timeout", "10"]);
        run(curl.args(["--connect-to", &target]).args(arguments))
    }

    /// Repeats [`Self::curl_via`] until it succeeds, and returns the response body.
    #[track_caller]
    pub fn wait_routed(&self, router: impl Into<IpAddr>, arguments: &[&str]) -> String {
        let router = router.into();
        let what = format!("the router at {router} to answer {arguments:?}");
        let request = || self.curl_via(router, arguments);
        wait_for(&what, request, |output| output.status.success()).stdout
    }
}
