//! Runs the examples in the guides to projects, secrets, routes and certificates.

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, shoal},
    wait_for,
};

use super::guides::examples;

/// Repeats a script whose last command may fail, until `shoal/hello` answers from `service`.
#[track_caller]
fn wait_for_answer(host: &mut Host, script: &str, service: &str) {
    let script = format!("({script}) 2>&1 || true");
    let task = format!("task: {service}.");
    let request = || host.operate(&script, &[("no_proxy", "*")]);
    wait_for(&task, request, |output| output.contains(&task));
}

#[test]
fn the_example_in_the_deploy_guide_produces_a_reachable_service() {
    let [deploy] = examples("docs/deploy.md");
    let mut host = Host::local();

    let printed = host.operate(&format!("exec 2>&1\n{deploy}"), &[]);

    contains_all(&printed, &["Deployed demo (deployment 1)", "port 8080/tcp"]);
    wait_for_answer(&mut host, "curl -fsS http://127.0.0.1:8080/", "demo_web");
}

#[test]
fn the_examples_in_the_secrets_guide_work() {
    let [deploy, template] = examples("docs/secrets.md");
    let mut host = Host::local();
    load_busybox(&host);

    let printed = host.operate(&deploy, &[]);
    assert!(printed.ends_with("sesame"), "{printed}");

    host.operate(&template, &[]);
    let config = host.json(&["config", "inspect", "app.conf"]);
    assert_eq!(config[0]["Spec"]["Templating"]["Name"], "golang");
}

#[test]
fn the_example_in_the_routing_guide_serves_a_local_domain_over_https() {
    let [create, request] = examples("docs/routing.md");
    let mut host = Host::local();

    contains_all(&host.operate(&create, &[]), &["https://web.test"]);
    wait_for_answer(&mut host, &request, "web");
}

#[test]
fn users_can_install_and_renew_their_own_certificates_as_documented() {
    let [install, renew] = examples("docs/certificates.md");
    let issue = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 \
        -subj /CN=shop.example.com -addext subjectAltName=DNS:shop.example.com \
        -keyout key.pem -out fullchain.pem";
    let request = "curl -fsS --cacert fullchain.pem --resolve shop.example.com:443:127.0.0.1 \
        https://shop.example.com/";
    let mut host = Host::local();
    shoal(&host, "service create --detach --name web shoal/hello");

    // The client trusts only the newest certificate.
    for example in [install, renew] {
        host.operate(issue, &[]);
        host.operate(&example, &[]);
        wait_for_answer(&mut host, request, "web");
    }
}
