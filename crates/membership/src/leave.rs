//! The steps of `swarm leave`.

/// The input of [`decide`].
#[derive(Debug, Clone, Copy)]
pub struct View {
    /// `--force` was given.
    pub force: bool,
    /// The node's manager is running.
    pub is_manager: bool,
    /// The step that has just ended. Its outcome is ignored, because a node must be able to leave even if no manager is
    /// reachable.
    pub previous: Option<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Ask the leader for this node's role. If the node was just demoted, wait for its manager to stop.
    AwaitDemotion,
    /// Fail the command, because a manager can leave only with `--force`.
    Refuse,
    /// Notify the leader, so that it reschedules the node's tasks without waiting for a timeout.
    Announce,
    /// Ask the leader to remove this manager from the Raft group. The removal may need this manager's vote.
    LeaveGroup,
    /// Stop the manager, the session and all tasks.
    Stop,
    /// Notify the leader again, because a session that opened after the first notice would have cancelled that notice.
    AnnounceAgain,
    /// Delete the node's certificate and swarm state.
    Erase,
}

/// Returns the next step, or `None` when the command has ended.
pub fn decide(view: View) -> Option<Step> {
    Some(match view.previous {
        None if view.is_manager && !view.force => Step::AwaitDemotion,
        Some(Step::AwaitDemotion) if view.is_manager => Step::Refuse,
        None | Some(Step::AwaitDemotion) => Step::Announce,
        Some(Step::Announce) if view.is_manager => Step::LeaveGroup,
        Some(Step::Announce | Step::LeaveGroup) => Step::Stop,
        Some(Step::Stop) => Step::AnnounceAgain,
        Some(Step::AnnounceAgain) => Step::Erase,
        Some(Step::Refuse | Step::Erase) => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::{Step::*, *};

    /// The steps of a node that is a manager during its first `manager_steps` decisions.
    fn steps(force: bool, manager_steps: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some(step) = decide(View {
            force,
            is_manager: steps.len() < manager_steps,
            previous: steps.last().copied(),
        }) {
            steps.push(step);
        }
        steps
    }

    #[test]
    fn a_manager_leaves_only_when_forced_or_demoted() {
        assert_eq!(steps(false, 0), [Announce, Stop, AnnounceAgain, Erase]);
        assert_eq!(steps(false, usize::MAX), [AwaitDemotion, Refuse]);
        assert_eq!(
            steps(false, 1),
            [AwaitDemotion, Announce, Stop, AnnounceAgain, Erase]
        );
        assert_eq!(
            steps(true, usize::MAX),
            [Announce, LeaveGroup, Stop, AnnounceAgain, Erase]
        );
    }
}
