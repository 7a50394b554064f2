//! Decides what is sent again, and where. No I/O.
//!
//! A command that may have run is never sent twice. So each reason for a resend proves that its commands have not run.

use super::attempt::{
    Attempt, RawReply, Route, has_lost_login, is_denied_unexecuted, is_refused_digest, is_wrong_node,
};
use crate::redis::endpoint::cluster::Redirect;
use crate::redis::endpoint::server::Address;

/// How many redirects of one call are followed. One is usual, and two while a slot moves.
pub(crate) const MAX_REDIRECTS: u32 = 5;

/// Where the commands of a call may go.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scope {
    /// Only over the connection of the call before.
    SameConnection,
    /// To the only server, or the primary that Sentinels name.
    Primary,
    /// To the node of a cluster that has this slot.
    Slot(u16),
}

/// What follows an attempt. Positions are those of commands in the request.
pub(super) enum Next {
    /// The replies are final.
    Return,
    /// Send everything again by the same route, which now leads to a new login.
    WithNewLogin,
    /// Send the scripts at these positions in full, by this route.
    InFull(Route, Vec<usize>),
    /// Send everything again over a new connection, which may reach a new primary.
    ToNewPrimary,
    /// Send the commands at these positions where the cluster says.
    Follow(Redirect, Vec<usize>),
    /// The commands at these positions were redirected too often, last to this node.
    GiveUp(Address, Vec<usize>),
}

/// The resends that a call has made so far.
#[derive(Default)]
pub(super) struct Resends {
    was_last_in_full: bool,
    has_tried_elsewhere: bool,
    redirects_in_a_row: u32,
    nodes_left: usize,
}

/// Every reason for a resend, with its bound. `pending` has the position of each command of the attempt.
pub(super) fn decide(attempt: &Attempt, pending: &[usize], scope: Scope, past: &Resends) -> Next {
    let all = |test: fn(&RawReply) -> bool| !pending.is_empty() && attempt.results.iter().all(test);
    let those = |test: &dyn Fn(&RawReply) -> bool| {
        let commands = pending.iter().zip(&attempt.results);
        commands.filter(|(_, result)| test(result)).map(|(position, _)| *position).collect()
    };

    // The login has ended, or the ACL has refused a user who has been replaced. Neither happens twice in a row: NOAUTH
    // on a new connection is no lost login, and the next check for another user is seconds away.
    let has_new_login = all(has_lost_login) || (attempt.has_new_user && all(is_denied_unexecuted));
    if has_new_login && scope != Scope::SameConnection && !past.was_last_in_full {
        return Next::WithNewLogin;
    }

    // The server has refused digests. Not twice in a row.
    if let Some(kept) = &attempt.kept
        && attempt.results.iter().any(is_refused_digest)
        && !past.was_last_in_full
    {
        return Next::InFull(Route { needs_text: true, ..kept.clone() }, those(&is_refused_digest));
    }

    let slot = match scope {
        // The primary has become a replica. Once, so that a planned failover fails no call.
        Scope::Primary if all(is_wrong_node) && !past.has_tried_elsewhere => return Next::ToNewPrimary,
        Scope::Slot(slot) if !attempt.is_outdated => slot,
        _ => return Next::Return,
    };

    // A node names another (`MAX_REDIRECTS` in a row), is unreachable or not ready (once), has left the cluster (once for
    // each known node, or once in all during `SEARCH_PAUSE`), or is moving the slot (until the deadline).
    let redirected = those(&|result| attempt.redirect(slot, result).is_some());
    match attempt.results.iter().find_map(|result| attempt.redirect(slot, result)) {
        Some(Redirect::Moved(node) | Redirect::Ask(node)) if past.redirects_in_a_row == MAX_REDIRECTS => {
            Next::GiveUp(node, redirected)
        }
        Some(Redirect::Elsewhere) if past.has_tried_elsewhere => Next::Return,
        Some(Redirect::NextNode) if past.nodes_left == 0 => Next::Return,
        Some(redirect) => Next::Follow(redirect, redirected),
        None => Next::Return,
    }
}

impl Resends {
    pub(super) fn new(nodes_left: usize) -> Self {
        Self { nodes_left, ..Self::default() }
    }

    /// A resend has tried to connect to this many nodes. All but the last were down, and count as asked.
    pub(super) fn note_search(&mut self, tried: usize) {
        self.nodes_left = self.nodes_left.saturating_sub(tried.saturating_sub(1));
    }

    pub(super) fn note(&mut self, next: &Next) {
        self.was_last_in_full = matches!(next, Next::InFull(..));
        match next {
            Next::ToNewPrimary | Next::Follow(Redirect::Elsewhere, _) => self.has_tried_elsewhere = true,
            Next::Follow(Redirect::Moved(_) | Redirect::Ask(_), _) => self.redirects_in_a_row += 1,
            Next::Follow(Redirect::NextNode, _) => self.nodes_left -= 1,
            Next::Follow(Redirect::Later, _) => self.redirects_in_a_row = 0,
            Next::Return | Next::WithNewLogin | Next::InFull(..) | Next::GiveUp(..) => {}
        }
    }
}
