//! Moving due tasks by the script that enqueues follow-ups, which can also reach other queues and count in batches.
//!
//! A *follow-up* is a task that the end of another one starts. A *lane* is one key under a rate or concurrency limit.

use redis::Cmd;

use super::DelayedStore;
use super::moves::{MoveReport, MoveResult, MoveTarget, PlannedMove};
use crate::runner::error::Error;
use crate::runner::model::DelayedMessage;
use crate::runner::store::pack::Packer;
use crate::runner::store::script::FenceCheck;
use crate::runner::store::settle::command::eval_ending_by;
use crate::runner::store::workflow::follow_up::EnqueuedTask;
use crate::runner::store::{ChoreError, ChoreFence, DelayedSet, Script, script};

const ENQUEUE_DUE: Script = script!("workflow/enqueue_due");

impl DelayedStore<'_> {
    /// Moves readable entries of [`DelayedSet::Workflow`]. The script does not say what became of each, so all count as moved.
    pub(super) fn enqueue_due(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        let set = self.session.keys.delayed_set(DelayedSet::Workflow);
        let eval = self.enqueue_command(|keys| fence.eval(ENQUEUE_DUE, keys), &set, moves);
        let action = || format!("enqueue the due follow-ups and batch members in {set:?}");
        fence.send(&mut self.session, &set, &eval, action)?;

        Ok(MoveReport {
            results: vec![MoveResult::Moved; moves.len()],
            error: None,
            is_error_isolated: false,
        })
    }

    /// The same for a client, and for any set in the stream's slot. It needs no fence, since the script is atomic.
    pub(super) fn enqueue_unfenced(&mut self, set: DelayedSet, moves: &[PlannedMove]) -> Result<(), Error> {
        let set = self.session.keys.delayed_set(set);
        let eval = self.enqueue_command(|keys| ENQUEUE_DUE.eval_behind(FenceCheck::None, keys), &set, moves);
        self.session
            .send(&set, &eval)
            .map_err(|error| Error::call(format!("enqueue the due tasks in {set:?}"), error))?;
        Ok(())
    }

    /// The call of `enqueue_due.lua`: for each readable entry of `set`, its member and its task as MessagePack.
    /// `start` begins the command from its keys, with or without a fence.
    fn enqueue_command(&self, start: impl FnOnce(&[&str]) -> Cmd, set: &str, moves: &[PlannedMove]) -> Cmd {
        let store = self.session.store;
        // This adds the queue's keys and options that all scripts which end tasks begin with, and `set` as a further key.
        let mut eval = eval_ending_by(store, start, &[set]);

        for planned in moves {
            let MoveTarget::Stream { message, lock } = &planned.target else { continue };
            // Only a follow-up for another queue names a target.
            let target_queue = DelayedMessage::parse(&planned.entry).ok().and_then(|task| task.target);
            // The worker that fetches the task applies its limits, as for other delayed tasks.
            let no_lanes = "";
            let task = EnqueuedTask {
                // The fields and values of its stream entry, with its lanes as the last item.
                fields_and_lanes: [planned.fields(message), vec![no_lanes]].concat(),
                queue: target_queue.as_deref().unwrap_or(&store.name),
                lock: lock.as_ref(),
            };

            let mut packer = Packer::default();
            task.pack(&store.name, &mut packer);
            let packed_task = packer.0;
            eval.arg(&planned.entry).arg(packed_task);
        }
        eval
    }
}
