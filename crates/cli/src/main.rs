//! `shoal`: the command line of the cluster, and the daemon of a node, in one binary.

mod heap;

use std::{ffi::OsString, process::ExitCode};

use shoal_commands::Node;

/// First word of the process that holds a node's containers; the runtime starts it, never a user.
const SUPERVISOR: &str = "supervisor";

fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    // Before anything else: this process must stay small and without threads.
    if words.get(1).is_some_and(|word| word == SUPERVISOR) {
        return shoal_runtime::supervisor_main(words.into_iter().skip(2));
    }
    let node = Node {
        run: |flags| shoal_daemon::start(flags, heap::purge_in_background),
        purge: shoal_daemon::start_purge,
    };
    shoal_commands::answer(words, node)
}
