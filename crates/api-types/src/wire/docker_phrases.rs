//! The fixed phrases in Docker's error messages.
//!
//! Docker's clients match these phrases, so they are part of the protocol. The daemon writes them as dockerd does, and Shoal's
//! commands recognize them from either daemon. All other errors are identified by their [`ErrorCode`](super::ErrorCode).

const RPC_CODE: &str = "rpc error: code = ";
const RPC_DESCRIPTION: &str = " desc = ";
const START_PREFIX: &str = "unable to start container process: ";
const START_SUFFIX: &str = ": unknown";

/// Formats a manager's error in the way that dockerd formats SwarmKit's gRPC errors.
pub fn rpc_error(grpc_code: &str, reason: &str) -> String {
    format!("{RPC_CODE}{grpc_code}{RPC_DESCRIPTION}{reason}")
}

/// Formats a failed start as dockerd does when runc reports a bad command or user.
pub fn start_error(reason: &str) -> String {
    if !reason.contains("exec: ") && !reason.contains("unable to find user") {
        return reason.to_owned();
    }
    format!(
        "failed to create task for container: failed to create shim task: OCI runtime create failed: \
         {START_PREFIX}{reason}{START_SUFFIX}"
    )
}

/// Removes the text that [`rpc_error`] and [`start_error`] add to a message, and runc's mention of its configuration file.
pub fn reason(message: &str) -> String {
    let rpc = message.strip_prefix(RPC_CODE);
    let rpc = rpc.and_then(|rest| rest.split_once(RPC_DESCRIPTION));
    let message = rpc.map_or(message, |(_, reason)| reason);
    match message.split_once(START_PREFIX) {
        Some((_, reason)) => reason.strip_suffix(START_SUFFIX).unwrap_or(reason),
        None => message,
    }
    .replace(" set in config.json", "")
}

/// Whether `message` reports a missing image. Use this for daemons that send no error code.
pub fn is_missing_image(message: &str) -> bool {
    message.starts_with("No such image")
}

/// Returns whether the daemon lacks the requested route.
pub fn is_unknown_route(message: &str) -> bool {
    message == "page not found"
}

/// Whether `message` reports that an update was based on an outdated version. Use this for daemons that send no error code.
pub fn is_out_of_sequence(message: &str) -> bool {
    message.contains("update out of sequence")
}

/// Returns the exit status of `docker run` for an error: 127 if the command was not found, 126 if it cannot be
/// executed, and 125 otherwise.
pub fn run_exit_status(message: &str) -> u8 {
    let has = |phrases: [&str; 2]| phrases.iter().any(|phrase| message.contains(phrase));
    if has(["executable file not found", "no such file or directory"]) {
        127
    } else if has(["permission denied", "is a directory"]) {
        126
    } else {
        125
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_recovered_from_each_wrapper() {
        let text = "exec: \"ehco\": executable file not found in $PATH";
        assert_ne!(start_error(text), text);
        assert_eq!(reason(&start_error(text)), text);
        assert_eq!(reason(&rpc_error("Unknown", text)), text);
        assert_eq!(reason(text), text);
    }
}
