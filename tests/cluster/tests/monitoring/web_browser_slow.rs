//! The web page in headless Chromium. The steps are in `tests/web`, and `tests/run.sh --full` installs the browser.

use cluster_tests::{Host, binary, line::load_busybox};

const API_ADDR: &str = "127.0.0.1:2376";

#[test]
fn the_web_ui_works_in_chromium_at_desktop_and_phone_screen_sizes() {
    drive("drive.py");
}

#[test]
fn the_page_searches_logs_and_rolls_back_a_project() {
    drive("project.py");
}

fn drive(script: &str) {
    let flags = ["--api-addr", API_ADDR, "--usage-interval", "1"];
    let host = Host::new().unwrap().with_args(&flags).into_local();
    load_busybox(&host);
    let script = format!("{}/../web/{script}", env!("CARGO_MANIFEST_DIR"));
    let mut python = host.in_network("/usr/bin/python3");
    python.args(["-B", &script]).arg(binary()).arg(API_ADDR);
    // A directory for a screenshot of each step.
    python.args(std::env::var_os("SHOAL_TEST_SCREENSHOTS"));
    let output = python.env("SHOAL_HOST", host.socket()).output().unwrap();
    assert!(
        output.status.success() && output.stdout == b"done\n",
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}
