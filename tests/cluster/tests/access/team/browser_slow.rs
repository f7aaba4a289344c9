//! A team's jobs in Chromium, with real providers. The steps are in `tests/web/team.py`.

use cluster_tests::{Host, Registry, Webhook, binary, cache, line::load_busybox};

#[test]
fn the_everyday_jobs_work_with_a_keyboard_after_a_login_with_gitea() {
    drive("gitea", "1280");
}

#[test]
fn the_everyday_jobs_work_on_a_phone_after_a_login_with_oidc_provider() {
    drive("oidc-provider", "360");
}

fn drive(provider: &str, width: &str) {
    let host = Host::new()
        .unwrap()
        .with_args(&["--usage-interval", "1"])
        .into_local();
    load_busybox(&host);
    let (_registry, hook) = (
        Registry::start(&host, false),
        Webhook::start(host.network()).unwrap(),
    );

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../web/team.py");
    let mut python = host.in_network("/usr/bin/python3");
    python
        .args(["-B", script])
        .arg(binary())
        .arg("shoal.apps.localhost")
        .args(std::env::var_os("SHOAL_TEST_SCREENSHOTS"));
    python
        .envs([("PROVIDER", provider), ("WIDTH", width)])
        .env("CACHE", cache().unwrap())
        .env("HOOK", format!("http://127.0.0.1:{}/hook", hook.port()));
    let output = python.env("SHOAL_HOST", host.socket()).output().unwrap();

    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(hook.requests("/hook").len() >= 2);
}
