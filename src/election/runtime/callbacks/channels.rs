//! The three channels of an elector: promotions, demotions and errors. Sending never waits for a receiver.
//!
//! `select!` keeps no order between channels. So the first two show only the present state, and at most one of them holds
//! an entry. All three disconnect when the election ends.

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};

use super::events::EventSenders;
use crate::election::leadership::{Event, Leadership};
use crate::election::model::{Demotion, Error};

/// How many errors the third channel holds.
const ERROR_CAPACITY: usize = 16;

/// The user's ends of the three channels.
pub(crate) struct EventReceivers {
    pub(crate) promote: Receiver<Leadership>,
    pub(crate) demote: Receiver<Demotion>,
    pub(crate) error: Receiver<Error>,
}

/// Creates the three channels, and the senders that feed them.
pub(crate) fn elector_channels() -> (EventSenders, EventReceivers) {
    let channels = ElectorChannels {
        promote: LatestEntries::new(1),
        demote: LatestEntries::new(1),
        error: LatestEntries::new(ERROR_CAPACITY),
    };
    let receivers = EventReceivers {
        promote: channels.promote.receiver.clone(),
        demote: channels.demote.receiver.clone(),
        error: channels.error.receiver.clone(),
    };
    (EventSenders::forwarding(move |event| channels.send(event)), receivers)
}

/// The driver's ends of the three channels. They disconnect in this order.
struct ElectorChannels {
    demote: LatestEntries<Demotion>,
    promote: LatestEntries<Leadership>,
    error: LatestEntries<Error>,
}

impl ElectorChannels {
    /// Sends an event on its channel. A promotion outdates an unread demotion, and vice versa.
    fn send(&self, event: &Event) {
        match event {
            Event::Promoted(leadership) => {
                self.demote.clear();
                self.promote.push(leadership.clone());
            }
            Event::Demoted(demotion) => {
                self.promote.clear();
                self.demote.push(demotion.clone());
            }
            Event::Error(error) => self.error.push(error.clone()),
            Event::LeaderChanged(_) | Event::Missed { .. } | Event::Stopped => {}
        }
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
            self.receiver.try_recv().ok();
            entry = refused;
        }
    }

    fn clear(&self) {
        while self.receiver.try_recv().is_ok() {}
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
