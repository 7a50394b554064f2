//! The two ways to migrate: batch by batch behind the fence of the leader, or all at once on request.
//!
//! A *survey* finds out what the group has left in the legacy queue `default:queue`, and which instance may still use it.
//! The *fence* is the check at the start of a script that the leader's term has not ended.

use redis::Value;

use super::MigrationStore;
use super::keys::Migration;
use super::survey::Survey;
use super::transfer::{FencedCall, Migrated, Scope};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::script::FenceCheck;
use crate::runner::store::{ChoreError, ChoreFence, Session};

impl MigrationStore<'_> {
    /// Moves one batch of what clearly belongs to the group, and counts it in `done`. Returns whether there is more.
    pub(crate) fn migrate_owned(
        &mut self,
        fence: &ChoreFence<'_>,
        survey: &Survey,
        done: &mut Migrated,
    ) -> Result<bool, ChoreError> {
        let send = |call: FencedCall<'_>| {
            let mut eval =
                if call.is_fenced { fence.eval(call.script, call.keys) } else { call.script.eval(call.keys) };
            fence.send(&mut self.session, call.keys[0], eval.arg(call.arguments), || call.action.to_owned())
        };
        self.migration.transfer(survey, Scope::Owned, done, send)
    }

    /// Moves all that may belong to the group, and counts it in `done`. Fails if anything has to stay.
    ///
    /// An operator asks for this, and so *claims* for the group also what is of unclear ownership.
    pub(crate) fn migrate_all(&mut self, done: &mut Migrated) -> Result<(), Error> {
        let mut survey = self.survey()?;
        loop {
            let send = |call: FencedCall<'_>| send_unfenced(&mut self.session, &call);
            let has_more = self.migration.transfer(&survey, Scope::Claimed, done, send)?;
            // `transfer` takes nothing while an instance uses the queue. This survey is kept so that the error names that
            // instance, which a newer survey could miss.
            if survey.left.as_ref().is_some_and(|left| left.used_by.is_some()) {
                break;
            }

            // Also after the last batch, since the check below needs to know what is left.
            survey = self.survey()?;
            if !has_more {
                break;
            }
        }
        self.check_complete(survey)
    }

    /// Fails with the reason if the survey after a migration shows that something had to stay.
    fn check_complete(&self, survey: Survey) -> Result<(), Error> {
        let Migration { legacy, own, queue, .. } = &self.migration;
        let fail = |kind, why: String| {
            Err(Error::new(kind, format!("could not migrate {:?}: {why}", legacy.stream)))
        };

        if let Some(user) = survey.left.and_then(|left| left.used_by) {
            let why = format!("{user:?} may still use it; stop or upgrade that instance, then try again");
            return fail(ErrorKind::Transient, why);
        }
        if survey.has_pending {
            let why =
                format!("its pending tasks may still be running; try again in {:?}", queue.reclaim_delay);
            return fail(ErrorKind::Transient, why);
        }
        if survey.is_shared && !survey.has_group {
            let why = format!("it belongs to other groups, not to {:?}; check the group's name", own.group);
            return fail(ErrorKind::Permanent, why);
        }
        Ok(())
    }
}

/// Sends a call for a client, which has no term to check. In place of the fence, the script deletes an unused key: after a
/// script's first write, a server that is out of memory lets it finish.
fn send_unfenced(session: &mut Session<'_>, call: &FencedCall<'_>) -> Result<Value, Error> {
    let FencedCall { script, is_fenced, keys, arguments, action } = *call;
    // No group's name contains a control character, so this is not another group's key.
    let unused = session.keys.beside_key(keys[0], '\t');
    let fence = FenceCheck::OnlyWrite { key: &unused };

    let mut eval = if is_fenced { script.eval_behind(fence, keys) } else { script.eval(keys) };
    session.send(keys[0], eval.arg(arguments)).map_err(|error| Error::call(action, error))
}
