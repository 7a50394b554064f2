//! The form in which scripts get the tasks that they enqueue, and enqueuing those that were delayed.

use std::time::Duration;

use redis::Cmd;

use crate::base::millis;
use crate::runner::model::{DelayedMessage, PreparedTask, UniqueLock};
use crate::runner::store::delayed::DelayedStore;
use crate::runner::store::delayed::due::{MoveReport, MoveResult, MoveTarget, PlannedMove};
use crate::runner::store::pack::Packer;
use crate::runner::store::{
    BoundedConnection, ChoreError, ChoreFence, DelayedSet, QueueStore, Script, script,
};

const ENQUEUE_DUE: Script = script!("workflow/enqueue_due");

impl PreparedTask {
    /// The list that `enqueue` takes: the fields, with the message first, and then the lanes.
    pub(super) fn fields_and_lanes(&self) -> Vec<&str> {
        [self.fields(), vec![self.lanes.as_str()]].concat()
    }

    /// Writes a follow-up of a task in queue `from`.
    pub(crate) fn pack_follow_up(&self, from: &str, packer: &mut Packer) {
        pack(packer, &self.fields_and_lanes(), [from, &self.queue], self.lock.as_ref());
    }
}

/// A task that needs keys outside the slot of queue `from` is for the outbox.
fn pack(packer: &mut Packer, values: &[&str], [from, to]: [&str; 2], lock: Option<&(UniqueLock, Duration)>) {
    match lock {
        None if from == to => packer.list(1).texts(values),
        None => packer.list(3).texts(values).text(to).list(0),
        Some((lock, lasts)) => packer.list(3).texts(values).text(to).texts(&[
            &lock.name,
            &lock.value,
            &millis(*lasts).to_string(),
        ]),
    };
}

impl QueueStore {
    /// The command that enqueues these members of a delayed set. `fenced` puts the fence in front of the script.
    pub(in crate::runner::store) fn eval_enqueue_due(
        &self,
        fenced: impl Fn(Script, &[&str]) -> Cmd,
        set: &str,
        moves: &[PlannedMove],
    ) -> Cmd {
        let mut eval = self.eval_ending_by(|keys| fenced(ENQUEUE_DUE, keys), &[set]);
        for planned in moves {
            let MoveTarget::Stream { message, lock } = &planned.target else { continue };
            let (mut packer, to) =
                (Packer::default(), DelayedMessage::parse(&planned.entry).ok().and_then(|task| task.target));
            pack(
                &mut packer,
                &[planned.fields(message), vec![""]].concat(),
                [&self.name, to.as_deref().unwrap_or(&self.name)],
                lock.as_ref(),
            );
            eval.arg(&planned.entry).arg(packer.0);
        }
        eval
    }
}

impl DelayedStore<'_> {
    /// Moves readable entries of [`DelayedSet::Workflow`]. Workers apply their limits, as for other delayed tasks.
    pub(crate) fn enqueue_due(
        &mut self,
        fence: &ChoreFence<'_>,
        moves: &[PlannedMove],
    ) -> Result<MoveReport, ChoreError> {
        let set = self.session.keys.delayed_set(DelayedSet::Workflow);
        let eval = self.session.store.eval_enqueue_due(|script, keys| fence.eval(script, keys), &set, moves);
        fence.send(&mut self.session, &set, &eval, || {
            format!("enqueue the due follow-ups and batch members in {set:?}")
        })?;
        Ok(MoveReport {
            results: vec![MoveResult::Moved; moves.len()],
            error: None,
            is_error_isolated: false,
        })
    }
}
