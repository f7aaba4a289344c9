//! Route options that release 0.3.0 does not know.

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
};

use super::release;

#[test]
fn an_older_client_cannot_remove_route_authentication() {
    let programs = tempfile::tempdir().unwrap();
    let mut host = Host::local();
    let create = "service create -d --replicas 0 --name";
    let route = "http://a.test:80,forward-auth=login,rate=5/s";
    shoal(
        &host,
        &format!("{create} login --route http://login.test:80 shoal/hello"),
    );
    shoal(&host, &format!("{create} web --route {route} shoal/hello"));

    // The daemon keeps running, so only the client changes.
    host.set_binary(&release("0.3.0", programs.path()));
    shoal(
        &host,
        "service update -d --env-add A=1 --route-add http://b.test:80 web",
    );
    refused(
        &try_shoal(&host, "service update -d --route-add http://a.test:81 web"),
        "the same host and path",
    );
    contains_all(
        &shoal(&host, "service inspect -f {{.Spec.Labels}} web"),
        &[route],
    );
    contains_all(&shoal(&host, "route ls"), &["login of forward-auth="]);
    host.set_binary(&cluster_tests::binary());
}
