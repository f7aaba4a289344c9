//! Ends the flows of containers that have left a routed network.
//!
//! Connection tracking ties a flow to the backend of its first packet, and a machine without power
//! closes nothing. When containers [depart](Departed), the network's flows are therefore listed,
//! and [`decide`] gives each a verdict:
//!
//! - A flow of datagrams, or a connection attempt, is forgotten. Its next packet chooses again.
//! - A TCP connection gets the mark [`ENDED`], and the table answers its packets with resets, also
//!   while no daemon runs. An end that only waits sends no packet, so it gets a [`prompt`].
//!
//! Every node does this for the flows that pass through it, so no node depends on another.

mod decide;
mod departed;
mod prompt;

use std::{
    os::fd::BorrowedFd,
    time::{Duration, Instant},
};

pub(crate) use self::{
    decide::Scene,
    departed::{Departed, has_lost_node},
};
use self::{
    decide::{Verdict, verdict},
    prompt::Prompt,
};
use crate::{
    netlink::{KernelError, Selection, Socket},
    tables::closing::ENDED,
};

/// The pauses before the prompts are repeated, because a prompt or its reply can be lost. Linux
/// answers one prompt of a connection in half a second.
const PAUSES: [Duration; 4] = [
    Duration::from_millis(600),
    Duration::from_secs(1),
    Duration::from_secs(4),
    Duration::from_secs(15),
];

/// The schedule on which one network prompts the connections that have not been reset yet.
#[derive(Debug, Default)]
pub(crate) struct Repeats {
    at: Option<Instant>,
    done: usize,
}

impl Repeats {
    pub(crate) fn due_at(&self) -> Option<Instant> {
        self.at
    }

    /// Schedules the repetition after the one that is due.
    pub(crate) fn advance(&mut self) {
        self.schedule(self.done + 1);
    }

    fn schedule(&mut self, done: usize) {
        self.done = done;
        self.at = PAUSES.get(done).map(|pause| Instant::now() + *pause);
    }
}

/// The means to end flows in one network's namespace.
pub(crate) struct Sweep<'a> {
    pub(crate) socket: &'a mut Socket,
    pub(crate) namespace: BorrowedFd<'a>,
    pub(crate) scene: Scene<'a>,
    pub(crate) repeats: &'a mut Repeats,
}

impl Sweep<'_> {
    /// Carries out the verdicts on the selected flows. It is safe to repeat.
    pub(crate) fn run(
        &mut self,
        selection: Selection,
        departed: &Departed,
    ) -> Result<(), KernelError> {
        let flows = self.socket.flows(selection)?;
        let (mut forgotten, mut unmarked, mut prompts) = (Vec::new(), Vec::new(), Vec::new());
        for tracked in &flows {
            match verdict(&tracked.flow, departed, self.scene) {
                Verdict::Keep => {}
                Verdict::Forget => forgotten.push(tracked),
                Verdict::Reset => {
                    unmarked.extend((tracked.flow.mark != ENDED).then_some(tracked));
                    prompts.extend(Prompt::for_ends_of(&tracked.flow));
                }
            }
        }

        if !unmarked.is_empty() {
            self.repeats.schedule(0);
        } else if prompts.is_empty() && matches!(selection, Selection::Marked(_)) {
            self.repeats.at = None;
        }

        self.socket.forget_flows(&forgotten)?;
        self.socket.mark_flows(&unmarked, ENDED)?;
        prompt::send(self.namespace, &prompts)
            .map_err(|error| KernelError::new("raw socket", &error))
    }
}
