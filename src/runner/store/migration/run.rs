//! The two ways to migrate: batch by batch behind the fence of the leader, or all at once on request.

use redis::Value;

use super::keys::Migration;
use super::survey::Survey;
use super::transfer::{FencedCall, Migrated, Scope};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::store::script::FenceCheck;
use crate::runner::store::{BoundedConnection, ChoreError, ChoreFence, Session};

impl Migration<'_> {
    /// Moves one batch of what clearly belongs to the group. Returns whether there is more.
    pub(crate) fn migrate_owned(
        &self,
        session: &mut Session<'_>,
        fenced: &ChoreFence<'_>,
        survey: &Survey,
        done: &mut Migrated,
    ) -> Result<bool, ChoreError> {
        let send = |FencedCall { script, is_fenced, keys, arguments, action }: FencedCall<'_>| {
            let mut eval = if is_fenced { fenced.eval(script, keys) } else { script.eval(keys) };
            fenced.send(session, keys[0], eval.arg(arguments), || action.to_owned())
        };
        self.transfer(survey, Scope::Owned, done, send)
    }

    pub(crate) fn migrate_all(
        &self,
        connection: &mut BoundedConnection,
        done: &mut Migrated,
    ) -> Result<(), Error> {
        let mut survey = self.survey(connection)?;
        loop {
            let has_more =
                self.transfer(&survey, Scope::Claimed, done, |call| self.send_unfenced(connection, &call))?;
            // A newer survey could miss the instance that prevented this transfer.
            if survey.left.as_ref().is_some_and(|left| left.used_by.is_some()) {
                break;
            }
            survey = self.survey(connection)?;
            if !has_more {
                break;
            }
        }
        let (kind, why) = match survey.left.and_then(|left| left.used_by) {
            Some(user) => (
                ErrorKind::Transient,
                format!("{user:?} may still use it; stop or upgrade that instance, then try again"),
            ),
            None if survey.has_pending => {
                let delay = self.queue.reclaim_delay;
                (
                    ErrorKind::Transient,
                    format!("its pending tasks may still be running; try again in {delay:?}"),
                )
            }
            None if survey.is_shared && !survey.has_group => {
                let group = &self.own.group;
                (
                    ErrorKind::Permanent,
                    format!("it belongs to other groups, not to {group:?}; check the group's name"),
                )
            }
            None => return Ok(()),
        };
        Err(Error::new(kind, format!("could not migrate {:?}: {why}", self.legacy.stream)))
    }

    fn send_unfenced(
        &self,
        connection: &mut BoundedConnection,
        call: &FencedCall<'_>,
    ) -> Result<Value, Error> {
        let FencedCall { script, is_fenced, keys, arguments, action } = *call;
        // No group's name contains a control character, so this is not another group's key.
        let unused = self.own.beside_key(keys[0], '\t');
        let fence = FenceCheck::OnlyWrite { key: &unused };
        let mut eval = if is_fenced { script.eval_behind(fence, keys) } else { script.eval(keys) };
        eval.arg(arguments);
        connection.send(keys[0], &eval).map_err(|error| Error::call(action, error))
    }
}
