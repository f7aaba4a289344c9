//! The client of the previous release, with a daemon of this build.

use std::fs;

use cluster_tests::{
    Host,
    line::{contains_all, shoal},
};

use super::{previous_release, run_client};

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn the_previous_client_stops_deploys_to_and_starts_a_stopped_project() {
    let host = &Host::local();
    let released = previous_release(host.dir());
    let old = |line: &str| run_client(host, &released, line);
    let deploy = |version: u32| {
        let (file, quick) = (
            host.path("compose.yaml"),
            "{update_config: {monitor: 100ms}}",
        );
        let web = format!("{{image: shoal/hello, environment: [V={version}], deploy: {quick}}}");
        fs::write(&file, format!("services: {{web: {web}}}")).unwrap();
        old(&format!("deploy --yes --no-check -p shop -f {file}"));
    };
    let stop = || {
        old("project -p shop stop");
        contains_all(&shoal(host, "project ls"), &["stopped"]);
        host.wait_running("shop_web", 0);
    };
    let environment = || {
        let pid = host.wait_running("shop_web", 1)[0];
        fs::read_to_string(format!("/proc/{pid}/environ")).unwrap()
    };

    deploy(1);
    stop();
    deploy(2);
    contains_all(&environment(), &["V=2\0"]);

    stop();
    old("project -p shop start");
    contains_all(&environment(), &["V=2\0"]);
}
