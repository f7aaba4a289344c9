//! The `shoal` binary: the API client, the daemon, the supervisor and an OCI runtime behind one command line.
//! On other operating systems it is only the client.

#[cfg(target_os = "linux")]
mod daemon;
#[cfg(target_os = "linux")]
mod heap;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod name_service;
#[cfg(target_os = "linux")]
mod node_probe;
#[cfg(target_os = "linux")]
mod oci;
#[cfg(target_os = "linux")]
mod router;
#[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
mod static_symbols;
#[cfg(all(test, target_os = "linux"))]
mod tests;

use std::process::ExitCode;

#[cfg(target_os = "linux")]
fn main() -> ExitCode {
    #[cfg(target_env = "gnu")]
    name_service::use_built_in_services();
    linux::main()
}

#[cfg(not(target_os = "linux"))]
fn main() -> ExitCode {
    #[derive(clap::Subcommand)]
    enum NoCommand {}

    // The main thread's stack has only 1 MiB on Windows.
    let client = std::thread::Builder::new().stack_size(8 << 20).spawn(|| {
        let words: Vec<_> = std::env::args_os().collect();
        shoal_commands::run_command_line(&words, |command: NoCommand| match command {})
    });
    let status = client.ok().and_then(|client| client.join().ok());
    status.unwrap_or(ExitCode::FAILURE)
}
