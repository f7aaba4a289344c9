//! Nothing in a fork can change its source or reach the outside.

pub(crate) mod mock;
mod mounts;
mod networks;
mod networks_slow;

use std::fs;

use cluster_tests::{Host, Output};

use super::variables::run;

/// The start of each project. Its services serve `/etc/passwd` over HTTP.
const HEAD: &str = r"
name: shop
x-base: &base
  image: busybox:1
  command: httpd -f -h /etc
  restart: always
  stop_grace_period: 0s
  deploy: &quick {update_config: {monitor: 200ms}}
";

fn deploy(host: &Host, compose: &str) {
    fs::write(host.path("compose.yaml"), [HEAD, compose].concat()).unwrap();
    run(host, "deploy --yes --no-check");
}

fn exec(host: &Host, stack: &str, service: &str, script: &str) -> Output {
    host.try_shoal(&["project", "-p", stack, "exec", service, "sh", "-ec", script])
}
