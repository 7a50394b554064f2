//! A confirmed checkpoint never goes back, unless the primary loses it and no instance puts it back. Where only outages
//! strike, an instance that knows it is always alive, so no term may read an older one.
//!
//! A job reads the checkpoint when its term begins, and saves one after each renewal and when it returns. The values
//! have the true order of their terms, and then of their saves. So a job that has taken its lease back after a loss saves
//! nothing newer than a later term has. A copy of each save arrives again after later ones.
//!
//! On a server whose clock is behind, a term can get a smaller token than an earlier one. Only that server knows their true
//! order, so that term's saves are not promised on another.
//!
//! These calls take no time, and every failover counts as a possible loss. Tests on real servers cover the wait for replicas.

use std::collections::VecDeque;
use std::sync::Arc;

use super::super::chance::Chance;
use super::super::plan::Conditions;
use super::super::server::Ask;
use super::World;
use crate::election::model::{
    Answer, Checkpoint, CheckpointValue, JobAnswer, JobScript, LeaseOperation, LeaseScript,
};

/// How many saves overtake the copy of an earlier one.
const OVERTAKING_SAVES: usize = 2;
/// More saves than any world has.
const VALUES_PER_TERM: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The instance and the token of each term that has used the checkpoint, oldest first.
    terms: Vec<(usize, u64)>,
    /// The token of the last term that the primary has given, unless it may have lost data since.
    pub(super) won_on_primary: Option<u64>,
    saves: u64,
    /// The primary must have this value or a later one.
    due: u64,
    /// The newest value that was confirmed.
    confirmed: u64,
    /// The copies of the latest saves, oldest first.
    late: VecDeque<LeaseOperation>,
}

impl Checkpoints {
    fn next_value(&mut self, who: usize, token: u64) -> u64 {
        let term = self.terms.iter().rposition(|term| *term == (who, token)).unwrap_or_else(|| {
            self.terms.push((who, token));
            self.terms.len() - 1
        });
        self.saves += 1;
        term as u64 * VALUES_PER_TERM + self.saves
    }

    /// Whether the primary can tell that this term comes after the earlier ones.
    fn is_order_known(&self, who: usize, token: u64) -> bool {
        let mut earlier_terms = self.terms.iter().take_while(|term| **term != (who, token));
        self.won_on_primary == Some(token) || earlier_terms.all(|(_, earlier)| *earlier < token)
    }
}

fn value_of(checkpoint: Option<&Checkpoint>) -> u64 {
    checkpoint.map_or(0, |it| u64::from_be_bytes(it.value.0[..].try_into().expect("a number")))
}

impl<C: Chance> World<'_, C> {
    /// Reads the checkpoint if the term has not got one yet, and then saves the next.
    pub(super) fn use_checkpoint(&mut self, who: usize, token: u64) {
        // Some programs never call these methods. Nothing is promised if two terms can have the same token.
        if !self.checks_token(who) || self.checker.may_repeat_tokens() {
            return;
        }
        let number = self.checkpoints.next_value(who, token);
        if self.instances[who].checkpoint.of_term(token).is_none() && !self.read_checkpoint(who, token) {
            return;
        }

        let it = &mut self.instances[who];
        let (version, value) =
            (it.checkpoint.next_version(token), CheckpointValue(number.to_be_bytes().into()));
        let save =
            it.operation(LeaseScript::Job(JobScript::SaveCheckpoint { version, value: value.clone() }));
        if let Some(JobAnswer::Saved { at }) = self.call_primary(&save) {
            let saved = Checkpoint { version, saved_at: at, value };
            self.instances[who].checkpoint.note(token, Some(Arc::new(saved)));
            if self.checkpoints.is_order_known(who, token) {
                self.checkpoints.due = self.checkpoints.due.max(number);
            }
            self.checkpoints.confirmed = self.checkpoints.confirmed.max(number);
            self.checker.figures.checkpoints += 1;
        }

        self.checkpoints.late.push_back(save);
        if self.checkpoints.late.len() > OVERTAKING_SAVES
            && let Some(late) = self.checkpoints.late.pop_front()
        {
            self.call_primary(&late);
        }
        self.check_checkpoint();
    }

    /// Returns whether the read has succeeded.
    fn read_checkpoint(&mut self, who: usize, token: u64) -> bool {
        let read = self.instances[who].operation(LeaseScript::Job(JobScript::ReadCheckpoint { token }));
        let Some(JobAnswer::Checkpoint(stored)) = self.call_primary(&read) else { return false };
        let found = value_of(self.instances[who].checkpoint.note(token, stored).as_deref());
        let Checkpoints { due, confirmed, .. } = self.checkpoints;
        let due = if self.plan.conditions == Conditions::Outages { confirmed } else { due };
        self.checker.holds(self.now, found >= due, || {
            format!("instance {who} reads checkpoint {found} after {due} was confirmed")
        });
        true
    }

    fn call_primary(&mut self, call: &LeaseOperation) -> Option<JobAnswer> {
        self.expire_lease(self.servers.primary);
        let server = self.servers.primary();
        if server.outages > 0 {
            return None;
        }
        match server.execute(self.now, &call.id, call.ttl, &Ask::Ours(call.clone())).ok()?.answer {
            Answer::Job(answer) => Some(answer),
            _ => None,
        }
    }

    /// Once a server has renewed or restored a lease, it has the checkpoint that its holder knew.
    pub(super) fn note_renewed_checkpoint(&mut self, node: usize, call: &LeaseOperation) {
        let Some(checkpoint) = call.progress.checkpoint.as_deref() else { return };
        let stored = self.servers.nodes[node].server.keys.checkpoint.as_ref().map(|it| it.version);
        self.checker.holds(self.now, stored >= Some(checkpoint.version), || {
            format!("{} keeps its lease, and has not put its checkpoint back", call.id)
        });
        self.check_checkpoint();
    }

    /// Lowers what is due to what the primary still has.
    pub(super) fn note_checkpoint_loss(&mut self) {
        self.checkpoints.won_on_primary = None;
        self.checkpoints.due = self.checkpoints.due.min(self.stored_checkpoint());
    }

    fn check_checkpoint(&mut self) {
        let (stored, due) = (self.stored_checkpoint(), self.checkpoints.due);
        self.checker.holds(self.now, stored >= due, || {
            format!("the checkpoint has gone back from {due} to {stored}")
        });
    }

    fn stored_checkpoint(&mut self) -> u64 {
        value_of(self.servers.primary().keys.checkpoint.as_deref())
    }
}
