//! The result of one exchange, and what its replies mean. No I/O.

use redis::Value;

use super::digests::refuses_digest;
use super::size_limit;
use super::wait::{Acknowledgements, fewer_replicas};
use crate::redis::endpoint::cluster::Redirect;
use crate::redis::endpoint::server::Address;
use crate::redis::error::{CallError, ErrorClass, Outcome};
use crate::redis::error_code::{ErrorCode, may_follow_a_write};
use crate::redis::identity::ServerChange;
use crate::redis::server_error::classify;

/// The reply to one command. An error reply of the server is an `Err`.
pub(crate) type Reply = Result<Value, CallError>;

/// Like a [`Reply`], but an error reply is still a [`Value::ServerError`].
pub(super) type RawReply = Result<Value, CallError>;

/// The server for the next attempt of a call.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Route {
    /// A node of a cluster; `None` for the only server, or for any node.
    pub(super) node: Option<Address>,
    pub(super) is_asking: bool,
    /// Whether a new connection would not do.
    pub(super) needs_kept: bool,
    /// Whether scripts must be sent in full.
    pub(super) needs_text: bool,
}

/// What came of sending commands to one server.
#[derive(Default)]
pub(super) struct Attempt {
    /// The server, if one was reached.
    pub(super) address: Option<Address>,
    /// For each command its reply, or why none came.
    pub(super) results: Vec<RawReply>,
    pub(super) wait: Option<Acknowledgements>,
    /// The reply to `INFO replication`, if the wait has asked for it.
    pub(super) listing: Option<Reply>,
    /// See [`Response::change`](super::Response::change).
    pub(super) change: Option<ServerChange>,
    /// The route over the same connection, if that is kept.
    pub(super) kept: Option<Route>,
    /// Whether a connection of another user has replaced it.
    pub(super) has_new_user: bool,
    /// Whether the guard has refused to send.
    pub(super) is_outdated: bool,
    /// Whether other calls had a part in its exchange.
    pub(super) is_shared: bool,
}

impl Attempt {
    pub(super) fn new(address: Address, results: Vec<RawReply>, wait: Option<Acknowledgements>) -> Self {
        Self { address: Some(address), results, wait, ..Self::default() }
    }

    /// An attempt that has lost its login. The errors are transient, since the next attempt logs in.
    pub(super) fn logged_out(address: Address, mut results: Vec<RawReply>, has_wait: bool) -> Self {
        let message = format!("{address} refused it: NOAUTH the connection's login has ended");
        let error =
            CallError::new(Outcome::Refused, ErrorClass::Transient, message).with_code(ErrorCode::NoAuth);
        for result in results.iter_mut().filter(|result| is_logged_out(result)) {
            *result = Err(error.clone());
        }
        Self::new(address, results, has_wait.then_some(Err(error)))
    }

    /// Removes the first results, and returns them as an attempt of their own.
    #[cfg(feature = "runner")]
    pub(super) fn take_first(&mut self, count: usize) -> Self {
        Self {
            address: self.address.clone(),
            results: self.results.drain(..count).collect(),
            wait: None,
            listing: None,
            change: None,
            kept: self.kept.clone(),
            has_new_user: self.has_new_user,
            is_outdated: self.is_outdated,
            is_shared: true,
        }
    }

    /// Replaces the refusals of digests with the results of sending those scripts in full.
    pub(super) fn completed_by(mut self, in_full: Self) -> Self {
        let refusals = self.results.iter_mut().filter(|result| is_refused_digest(result));
        for (result, new) in refusals.zip(in_full.results) {
            *result = new;
        }
        let wait = fewer_replicas(self.wait, in_full.wait);
        let change = self.change.zip(in_full.change).map(|(first, second)| first.max(second));
        Self {
            address: self.address,
            results: self.results,
            wait,
            change,
            is_shared: self.is_shared,
            ..in_full
        }
    }

    /// Where to send a command of a cluster that was not executed.
    pub(super) fn redirect(&self, slot: u16, result: &RawReply) -> Option<Redirect> {
        match result {
            Ok(Value::ServerError(error)) if may_follow_a_write(error) => None,
            Ok(Value::ServerError(error)) => Redirect::parse(error, slot, self.address.as_ref()?),
            Err(error) if error.outcome() == Outcome::NotSent && !error.is_login_refused() => {
                Some(Redirect::Elsewhere)
            }
            _ => None,
        }
    }
}

/// Whether this is an error reply. A refused digest does not count, because its script is then sent in full.
pub(super) fn is_refused(result: &RawReply) -> bool {
    matches!(result, Ok(reply @ Value::ServerError(_)) if !refuses_digest(reply))
}

pub(super) fn is_refused_digest(result: &RawReply) -> bool {
    result.as_ref().is_ok_and(refuses_digest)
}

pub(super) fn is_wrong_node(result: &RawReply) -> bool {
    let Ok(Value::ServerError(error)) = result else { return false };
    classify(error, &[]).0 == ErrorClass::WrongNode && !may_follow_a_write(error)
}

/// Whether Redis closes the connection after this reply: the request was too large, or a failover has ended its wait.
pub(super) fn precedes_close(result: &RawReply) -> bool {
    let Ok(Value::ServerError(error)) = result else { return false };
    let is_demoted =
        error.code() == "UNBLOCKED" && error.details().is_some_and(|text| text.starts_with("force unblock"));
    is_demoted || size_limit::is_refusal(error)
}

pub(super) fn is_logged_out(result: &RawReply) -> bool {
    matches!(result, Ok(Value::ServerError(error)) if error.code() == "NOAUTH")
}

/// Whether this is an error of [`Attempt::logged_out`].
pub(super) fn has_lost_login(result: &RawReply) -> bool {
    matches!(result, Err(error) if error.outcome() == Outcome::Refused && error.code() == Some(ErrorCode::NoAuth))
}

pub(super) fn is_denied(result: &RawReply) -> bool {
    matches!(result, Ok(Value::ServerError(error)) if ErrorCode::of(error).is_denial())
}

/// Whether the ACL has refused the command itself. A script that is refused one of its commands may have written before.
pub(super) fn is_denied_unexecuted(result: &RawReply) -> bool {
    matches!(result, Ok(Value::ServerError(error)) if error.code() == "NOPERM")
}
