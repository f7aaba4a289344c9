//! Says that a command's output covers only the node that answered.

use shoal_api_types::{
    client::Client,
    wire::{LocalNodeState, SwarmInfo},
};
use shoal_project::text::printable;

use crate::output;

/// Prints the note to standard error if the swarm has other nodes. `what` names the part of the
/// node that is shown, and `advice` says how to see the rest.
pub(crate) async fn note(api: &Client, what: &str, advice: &str) {
    // The command works without the note.
    let Ok(info) = api.info().await else {
        return;
    };
    if let Some(scope) = scope(&info.swarm) {
        let name = printable::one_line(&info.name);
        output::note(format!("Only {what} of {name}, {scope}. {advice}"));
    }
}

fn scope(swarm: &SwarmInfo) -> Option<String> {
    match swarm.nodes {
        2.. => Some(format!("one of {} nodes", swarm.nodes)),
        // A worker does not know the number.
        _ if swarm.local_node_state == LocalNodeState::Active && !swarm.control_available => {
            Some("one of several nodes".to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_swarm_of_several_nodes_needs_the_note() {
        let of = |state, is_manager, nodes| {
            let swarm =
                json!({"LocalNodeState": state, "ControlAvailable": is_manager, "Nodes": nodes});
            scope(&crate::json::typed(swarm))
        };
        assert_eq!(of("inactive", false, 0), None);
        assert_eq!(of("active", true, 1), None);
        assert_eq!(of("active", true, 3).unwrap(), "one of 3 nodes");
        assert_eq!(of("active", false, 0).unwrap(), "one of several nodes");
    }
}
