//! The checks of a project beside a node that cannot observe its tasks.

use std::fs;

use cluster_tests::{
    Cluster,
    line::{contains_all, load_busybox, shoal, try_shoal},
};

use super::release;

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn a_deployment_names_the_services_that_an_older_node_cannot_check() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.5.0", programs.path());
    let cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 1 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.form(2);
    load_busybox(cluster.host(0));

    let (host, file) = (cluster.host(0), cluster.host(0).path("compose.yaml"));
    let [new, old] = [0, 1].map(|i| {
        format!("{{image: busybox:1, command: httpd -f, ports: ['808{i}:80'], deploy: {{placement: {{constraints: [node.id=={}]}}}}}}", cluster.node_id(i))
    });
    fs::write(&file, format!("services: {{new: {new}, old: {old}}}")).unwrap();

    let output = try_shoal(host, &format!("deploy --safe -p shop -f {file}"));
    contains_all(
        &output.stderr,
        &["Not checked: shop_old", "runs a release before 0.6.0"],
    );
    output.success("deploy");
    contains_all(
        &shoal(host, "project -p shop check"),
        &["port 8080 answers 404", "not checked"],
    );
}
