//! The three channels of an elector: promotions, demotions and errors. Sending never waits for a receiver.
//!
//! `select!` keeps no order between channels. So the first two show only the present state, and at most one of them holds
//! an entry. All three disconnect when the election ends.
//!
//! A reader that has taken a promotion may have started a job, so its demotion holds the lease until it is dropped.

use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};

use super::events::{EventSenders, EventSink};
use crate::base::{Instant, log};
use crate::election::leadership::{Event, Leadership};
use crate::election::model::{Demotion, Error};

/// How many errors the third channel holds.
const ERROR_CAPACITY: usize = 16;
/// How long a promotion may stay unread without a warning.
const UNREAD_LIMIT: Duration = Duration::from_secs(2);

/// The user's ends of the three channels.
pub(crate) struct EventReceivers {
    pub(crate) promote: Receiver<Leadership>,
    pub(crate) demote: Receiver<Demotion>,
    pub(crate) error: Receiver<Error>,
}

/// Creates the three channels, and returns the driver's ends and the user's ends. `group` is only for the log.
pub(crate) fn elector_channels(group: &str) -> (EventSenders, EventReceivers) {
    let channels = ElectorChannels {
        demote: LatestEntries::new(1),
        promote: LatestEntries::new(1),
        error: LatestEntries::new(ERROR_CAPACITY),
        group: group.to_owned(),
        term: None,
        was_promotion_received: false,
        missed_demotion_warning: log::WarningFlag::default(),
        has_read_promotions: false,
        read_by: Instant::NEVER,
    };
    let receivers = EventReceivers {
        promote: channels.promote.receiver.clone(),
        demote: channels.demote.receiver.clone(),
        error: channels.error.receiver.clone(),
    };
    (EventSenders::new(channels), receivers)
}

/// The driver's ends of the three channels.
struct ElectorChannels {
    demote: LatestEntries<Demotion>,
    promote: LatestEntries<Leadership>,
    error: LatestEntries<Error>,
    group: String,
    /// The present term.
    term: Option<Leadership>,
    /// Whether the user received the promotion of the last term that has ended.
    was_promotion_received: bool,
    missed_demotion_warning: log::WarningFlag,
    /// Whether the user received the promotion of any term that has ended.
    has_read_promotions: bool,
    /// When to warn if the present promotion is still unread.
    read_by: Instant,
}

impl EventSink for ElectorChannels {
    /// Sends an event on its channel. A promotion outdates an unread demotion, and vice versa.
    fn send(&mut self, event: &Event) {
        match event {
            Event::Promoted(leadership) => {
                if let Some(missed) = self.demote.take_unread() {
                    self.warn_of_missed_demotion(&missed, leadership);
                }
                self.promote.push(leadership.for_job());
                self.term = Some(leadership.clone());
                if self.has_read_promotions {
                    self.read_by = leadership.since() + UNREAD_LIMIT;
                }
            }
            Event::Demoted(demotion) => {
                let unread_promotion = self.promote.take_unread();
                self.was_promotion_received = unread_promotion.is_none();
                self.has_read_promotions |= self.was_promotion_received;
                self.read_by = Instant::NEVER;

                let mut demotion = demotion.clone();
                match self.term.take() {
                    Some(term) if self.was_promotion_received => demotion.hold = term.hold_for_reader(),
                    // The driver gives the machine another input anyway.
                    Some(term) => _ = term.dismiss_reader(),
                    None => {}
                }
                self.demote.push(demotion);
            }
            Event::Error(error) => self.error.push(error.clone()),
            Event::LeaderChanged(_) | Event::Missed { .. } | Event::Stopped => {}
        }
    }

    fn has_unread_demotion(&self) -> bool {
        !self.demote.receiver.is_empty()
    }

    fn check_at(&self) -> Instant {
        self.read_by
    }

    /// The reader may have died, or the program may have stopped caring. So the term goes on.
    fn check_reader(&mut self) {
        self.read_by = Instant::NEVER;
        if !self.promote.receiver.is_empty() {
            log::warn!(
                "group {:?}: this instance leads, but its promotion is still unread in on_promote() after {UNREAD_LIMIT:?}; \
                 if that channel's reader has died or hangs, nobody may be doing the job; \
                 let the reader own the elector, so that its end hands over",
                self.group
            );
        }
    }
}

impl ElectorChannels {
    /// Warns once if the program may have started a job on a promotion, and needed this demotion to stop it.
    fn warn_of_missed_demotion(&mut self, missed: &Demotion, next_term: &Leadership) {
        let may_need_it = self.was_promotion_received && next_term.has_reader();
        if !may_need_it || !self.missed_demotion_warning.is_first() {
            return;
        }

        log::warn!(
            "group {:?}: the demotion of token {} was not received from on_demote() before the next promotion replaced it, \
             so a job that starts on each promotion may run twice; use events(), which has every change in order",
            self.group,
            missed.token
        );
    }
}

/// A channel that drops its oldest entry when it is full.
struct LatestEntries<T> {
    sender: Sender<T>,
    receiver: Receiver<T>,
}

impl<T> LatestEntries<T> {
    fn new(capacity: usize) -> Self {
        let (sender, receiver) = bounded(capacity);
        Self { sender, receiver }
    }

    fn push(&self, mut entry: T) {
        while let Err(TrySendError::Full(refused)) = self.sender.try_send(entry) {
            // Makes room, unless a receiver has just taken the oldest entry itself.
            self.take_unread();
            entry = refused;
        }
    }

    /// Removes the oldest entry that nobody has received.
    fn take_unread(&self) -> Option<T> {
        self.receiver.try_recv().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_entries_stay_and_nobody_waits() {
        let newest = LatestEntries::new(3);
        for entry in 0..100 {
            newest.push(entry);
        }
        assert_eq!(newest.receiver.try_iter().collect::<Vec<_>>(), [97, 98, 99]);
    }
}
