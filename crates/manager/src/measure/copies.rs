//! Copies each node's usage to the leader, and from there to the other managers.
//!
//! The leader also takes the other managers' copies, so a new one gets the usage of nodes that no
//! longer exist. Any step may be repeated or interrupted.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use shoal_measure::protocol::{Batch, Marks, Question};
use shoal_types::NodeId;
use tokio::time::timeout;

use super::ask;
use crate::{Control, cluster::is_manager};

/// A new manager may need several exchanges for a year's usage.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns why each node has not sent all of its usage.
pub(super) async fn exchange(
    control: &Control,
    leader: NodeId,
    is_fresh: bool,
) -> BTreeMap<NodeId, String> {
    let state = control.store.state();
    let others = state.nodes().map(|own| own.id).filter(|id| *id != leader);
    let others: Vec<_> = others.map(|id| (id, is_manager(&state, &id))).collect();
    drop(state);

    // No block follows these marks, so this only makes the leader's node count and save.
    let own = Transfer {
        control,
        from: leader,
        to: leader,
        with_copies: false,
    };
    let marks = match own
        .pull([(leader.to_string(), u64::MAX)].into(), is_fresh)
        .await
    {
        Ok(batch) => batch.marks,
        Err(reason) => return [(leader, reason)].into(),
    };

    let marks = &marks;
    let pulls = stream::iter(others.clone()).map(|(from, with_copies)| async move {
        let transfer = Transfer {
            from,
            with_copies,
            ..own
        };
        (from, transfer.run(marks.clone(), is_fresh).await)
    });
    let pulled: BTreeMap<_, _> = pulls.buffer_unordered(ask::CONCURRENCY).collect().await;

    let managers = others.iter().filter(|(_, is_manager)| *is_manager);
    let pushes = managers.filter_map(|(to, _)| {
        let marks = pulled.get(to)?.clone().ok()?;
        let transfer = Transfer {
            to: *to,
            with_copies: true,
            ..own
        };
        Some(transfer.run(marks, false))
    });
    // The next exchange repeats what has failed.
    join_all(pushes.collect::<Vec<_>>()).await;

    let pulled = pulled.into_iter();
    pulled
        .filter_map(|(id, result)| Some((id, result.err()?)))
        .collect()
}

#[derive(Clone, Copy)]
struct Transfer<'a> {
    control: &'a Control,
    from: NodeId,
    to: NodeId,
    /// Only a manager may speak for other nodes.
    with_copies: bool,
}

impl Transfer<'_> {
    async fn pull(self, marks: Marks, is_fresh: bool) -> Result<Batch, String> {
        let question = Question::Pull {
            node: self.from.to_string(),
            marks,
            with_copies: self.with_copies,
            is_fresh,
        };
        ask::node(self.control, self.from, &question).await
    }

    /// Copies what follows the receiver's `marks`, and returns those of the sender.
    async fn run(self, mut marks: Marks, mut is_fresh: bool) -> Result<Marks, String> {
        let (from, to) = (self.from.to_string(), self.to.to_string());
        let copy = async {
            loop {
                let mut batch = self.pull(marks, std::mem::take(&mut is_fresh)).await?;
                (batch.blocks)
                    .retain(|own| own.node != to && (self.with_copies || own.node == from));
                if batch.blocks.is_empty() {
                    return Ok(batch.marks);
                }

                let stored = ask::node(self.control, self.to, &Question::Push(batch.blocks)).await;
                marks = stored.map_err(|why| format!("its usage cannot be copied: {why}"))?;
                marks.insert(to.clone(), u64::MAX);
                if !batch.has_more {
                    return Ok(batch.marks);
                }
            }
        };
        let copied = timeout(TIMEOUT, copy).await;
        copied.unwrap_or_else(|_| Err("its usage is still being copied".to_owned()))
    }
}
