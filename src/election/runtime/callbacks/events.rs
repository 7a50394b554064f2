//! Sends the events of one election to its subscriptions, and to the three channels of `channels.rs`. Sending never waits for a receiver.
//!
//! A subscription whose channel is full *lags*: its events are dropped and counted. Once it has room again, it catches up
//! with `Missed` and the *present state*, which is the last promotion or demotion and the present leader. Part of each
//! channel is reserved, so that `Missed` and the final `Stopped` always fit.

use crossbeam_channel::Sender;

use crate::base::Instant;
use crate::election::leadership::Event;
use crate::election::model::Leader;

/// How many events a subscription holds for a slow receiver.
const EVENTS: usize = 256;
/// Room for the events that end a subscription: `Missed`, the two that show the present state, and `Stopped`.
const ROOM_TO_END: usize = 4;
/// A subscription that has dropped this many events is sent `Missed`, and again whenever the number has doubled: only
/// sending shows whether its receiver was dropped.
const FIRST_REPORT: u64 = 1 << 12;
/// Room for these reports.
const ROOM_FOR_REPORTS: usize = u64::BITS as usize - FIRST_REPORT.trailing_zeros() as usize;
/// The room that ordinary events must leave free.
const RESERVED: usize = ROOM_FOR_REPORTS + ROOM_TO_END;
/// Catching up takes as many events as ending does, with the next event in place of `Stopped`.
const ROOM_TO_CATCH_UP: usize = RESERVED + ROOM_TO_END;
/// The capacity of a subscription's channel.
pub(crate) const SUBSCRIPTION_CAPACITY: usize = EVENTS + RESERVED;
/// With this many subscriptions, and whenever their number has doubled, the dropped ones are removed.
const FIRST_CLEANUP: usize = 16;

/// Gets every event of one election. It runs on the driver's thread, so it must not block.
pub(super) trait EventSink: Send {
    fn send(&mut self, event: &Event);

    fn has_unread_demotion(&self) -> bool {
        false
    }

    /// When [`check_reader`](Self::check_reader) is due.
    fn check_at(&self) -> Instant {
        Instant::NEVER
    }

    /// Warns if the program seems to have stopped reading.
    fn check_reader(&mut self) {}
}

impl<F: FnMut(&Event) + Send> EventSink for F {
    fn send(&mut self, event: &Event) {
        self(event);
    }
}

/// The senders of all channels of one election.
pub(crate) struct EventSenders {
    subscriptions: Vec<EventQueue>,
    /// How many subscriptions cause the next removal of dropped ones.
    cleanup_at: usize,
    /// Feeds an elector's three channels, or the shards' coordinator.
    forward: Box<dyn EventSink>,
    /// The last `Promoted` or `Demoted`.
    last_change: Option<Event>,
    leader: Option<Leader>,
}

impl EventSenders {
    /// Creates senders that pass each event to `forward`, and have no subscription yet. `forward` runs on the driver's
    /// thread, so it must not block.
    pub(crate) fn forwarding(forward: impl FnMut(&Event) + Send + 'static) -> Self {
        Self::new(forward)
    }

    pub(super) fn new(forward: impl EventSink + 'static) -> Self {
        Self {
            subscriptions: Vec::new(),
            cleanup_at: FIRST_CLEANUP,
            forward: Box::new(forward),
            last_change: None,
            leader: None,
        }
    }

    /// Adds a subscription. Its first events are `Promoted`, if this instance leads, and then the present leader.
    pub(crate) fn subscribe(&mut self, sender: Sender<Event>) {
        let mut subscription = EventQueue { sender, dropped: 0, unreported: 0, is_disconnected: false };
        if let Some(promoted @ Event::Promoted(_)) = &self.last_change {
            subscription.push(promoted.clone());
        }
        subscription.push(Event::LeaderChanged(self.leader.clone()));

        self.subscriptions.push(subscription);
        if self.subscriptions.len() >= self.cleanup_at {
            self.remove_disconnected();
        }
    }

    /// Removes the subscriptions whose receiver was dropped, which would pile up while no event occurs. Only a send shows
    /// that a receiver is gone, so all of them are sent the present leader again.
    fn remove_disconnected(&mut self) {
        let present = Event::LeaderChanged(self.leader.clone());
        for subscription in &mut self.subscriptions {
            subscription.offer(&present);
        }
        self.subscriptions.retain(|subscription| !subscription.is_disconnected);
        // Doubling keeps these repeated events rare when many subscriptions are in use.
        self.cleanup_at = FIRST_CLEANUP.max(2 * self.subscriptions.len());
    }

    /// Passes an event to `forward` and to the subscriptions, and records it if it changes the present state.
    pub(crate) fn send(&mut self, event: &Event) {
        // Subscriptions that are behind get the state from before this event first.
        self.catch_up();
        self.forward.send(event);

        // New and lagging subscriptions need the present state.
        match event {
            Event::Promoted(_) | Event::Demoted(_) => self.last_change = Some(event.clone()),
            Event::LeaderChanged(leader) => self.leader.clone_from(leader),
            Event::Error(_) | Event::Missed { .. } | Event::Stopped => {}
        }

        for subscription in &mut self.subscriptions {
            subscription.offer(event);
        }
    }

    /// Whether a demotion is still in an elector's channel of demotions.
    pub(crate) fn has_unread_demotion(&self) -> bool {
        self.forward.has_unread_demotion()
    }

    /// When [`check_reader`](Self::check_reader) is due.
    pub(crate) fn check_at(&self) -> Instant {
        self.forward.check_at()
    }

    /// Warns if a promotion has been left unread for too long.
    pub(crate) fn check_reader(&mut self, now: Instant) {
        if self.check_at() <= now {
            self.forward.check_reader();
        }
    }

    /// Whether a subscription has dropped events and was not sent the present state since.
    pub(crate) fn is_lagging(&self) -> bool {
        self.subscriptions.iter().any(|subscription| subscription.dropped > 0)
    }

    /// Sends the present state to lagging subscriptions that have room again, and removes disconnected ones.
    pub(crate) fn catch_up(&mut self) {
        self.send_present_state(ROOM_TO_CATCH_UP);
        self.subscriptions.retain(|subscription| !subscription.is_disconnected);
    }

    /// Sends the last event, for which every subscription has room.
    pub(crate) fn send_stopped(&mut self) {
        self.send_present_state(ROOM_TO_END);
        for subscription in &mut self.subscriptions {
            subscription.push(Event::Stopped);
        }
    }

    /// Ends the lag of each subscription that has room for `needed_room` events: sends it `Missed`, and then the
    /// present state.
    fn send_present_state(&mut self, needed_room: usize) {
        for subscription in &mut self.subscriptions {
            let is_lagging = subscription.dropped > 0;
            if !is_lagging || subscription.room() < needed_room {
                continue;
            }

            subscription.dropped = 0;
            subscription.report_missed();
            if let Some(last_change) = &self.last_change {
                subscription.push(last_change.clone());
            }
            subscription.push(Event::LeaderChanged(self.leader.clone()));
        }
    }
}

/// The sending end of one subscription.
struct EventQueue {
    sender: Sender<Event>,
    /// How many events were dropped since the subscription fell behind.
    dropped: u64,
    /// How many of them no `Missed` has counted yet.
    unreported: u64,
    is_disconnected: bool,
}

impl EventQueue {
    /// Sends an event, or drops it if only the reserved room is left. A lagging subscription drops every event until it
    /// has caught up, so that its receiver never sees a gap without a `Missed`.
    fn offer(&mut self, event: &Event) {
        let is_lagging = self.dropped > 0;
        if !is_lagging && self.room() > RESERVED {
            self.push(event.clone());
            return;
        }

        self.dropped = self.dropped.saturating_add(1);
        self.unreported = self.unreported.saturating_add(1);
        // Only a send shows whether the receiver still exists. So send a `Missed` into the reserved room each time the
        // count doubles.
        if self.dropped >= FIRST_REPORT && self.dropped.is_power_of_two() {
            self.report_missed();
        }
    }

    /// Sends `Missed` with the number of events that were dropped since the last one.
    fn report_missed(&mut self) {
        let count = std::mem::take(&mut self.unreported);
        if count > 0 {
            self.push(Event::Missed { count });
        }
    }

    /// The free space in the channel. Nobody else sends, so it can only grow.
    fn room(&self) -> usize {
        SUBSCRIPTION_CAPACITY.saturating_sub(self.sender.len())
    }

    /// Sends an event that there is room for. It fails only if the receiver was dropped.
    fn push(&mut self, event: Event) {
        if self.sender.try_send(event).is_err() {
            self.is_disconnected = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::{Receiver, bounded};

    use super::*;
    use crate::election::model::{Demotion, Reason};

    fn demoted(token: u64) -> Event {
        let at = Instant::from_millis(0);
        Event::Demoted(Demotion::new(token, Reason::Lost, at, at))
    }

    fn leader(token: u64) -> Event {
        Event::LeaderChanged(Some(Leader { id: "other".into(), token: Some(token), metadata: None }))
    }

    /// What a subscription received, shown by its essence.
    fn received(receiver: &Receiver<Event>) -> Vec<String> {
        receiver.try_iter().map(|event| shown(&event)).collect()
    }

    fn shown(event: &Event) -> String {
        match event {
            Event::Demoted(demotion) => format!("demoted {}", demotion.token),
            Event::LeaderChanged(leader) => format!("leader {:?}", leader.as_ref().and_then(|l| l.token)),
            Event::Missed { count } => format!("missed {count}"),
            Event::Stopped => "stopped".into(),
            other => format!("{other:?}"),
        }
    }

    fn subscribed() -> (EventSenders, Receiver<Event>) {
        let mut senders = EventSenders::forwarding(|_| {});
        let (sender, receiver) = bounded(SUBSCRIPTION_CAPACITY);
        senders.subscribe(sender);
        assert_eq!(received(&receiver), ["leader None"], "it begins with the present state");
        (senders, receiver)
    }

    #[test]
    fn a_subscription_that_fell_behind_gets_the_missed_count_and_then_the_present_state() {
        let (mut senders, receiver) = subscribed();
        for token in 1..=1000 {
            senders.send(&demoted(token));
        }
        senders.send(&leader(7));
        assert!(senders.is_lagging());
        let before = received(&receiver);
        assert_eq!(before.first().map(String::as_str), Some("demoted 1"));
        assert_eq!(before.len(), EVENTS);
        senders.catch_up();
        let missed = 1001 - before.len();
        assert_eq!(
            received(&receiver),
            [format!("missed {missed}"), "demoted 1000".into(), "leader Some(7)".into()]
        );
        assert!(!senders.is_lagging());
        senders.send(&leader(8));
        assert_eq!(received(&receiver), ["leader Some(8)"]);
    }

    #[test]
    fn a_full_subscription_still_has_room_for_its_end() {
        let (mut senders, receiver) = subscribed();
        for token in 1..=1000 {
            senders.send(&demoted(token));
        }
        senders.send_stopped();
        drop(senders);
        let events = received(&receiver);
        assert_eq!(events.len(), EVENTS + ROOM_TO_END);
        assert_eq!(events[EVENTS..], ["missed 744", "demoted 1000", "leader None", "stopped"]);
        assert!(receiver.recv().is_err(), "nothing follows");
    }

    #[test]
    fn the_missed_count_comes_before_the_next_event() {
        let (mut senders, receiver) = subscribed();
        for token in 1..=300 {
            senders.send(&demoted(token));
        }
        assert_eq!(received(&receiver).len(), EVENTS);
        senders.send(&demoted(301));
        assert_eq!(received(&receiver), ["missed 44", "demoted 300", "leader None", "demoted 301"]);
    }

    #[test]
    fn a_listener_that_never_reads_has_its_losses_summed_in_few_events() {
        let (mut senders, receiver) = subscribed();
        let sent = 100_000;
        for token in 1..=sent {
            senders.send(&demoted(token));
        }
        senders.send_stopped();
        let (mut missed, mut rest) = (0, 0);
        for event in receiver.try_iter() {
            match event {
                Event::Missed { count } => missed += count,
                _ => rest += 1,
            }
        }
        // Beside the events themselves stand the present state and the end.
        assert_eq!(missed + rest, sent + 3);
    }

    #[test]
    fn a_dropped_subscription_is_forgotten_even_if_it_was_full() {
        let (mut senders, receiver) = subscribed();
        for token in 1..=1000 {
            senders.send(&demoted(token));
        }
        drop(receiver);
        for token in 1001..=1000 + FIRST_REPORT {
            senders.send(&demoted(token));
        }
        senders.catch_up();
        assert!(senders.subscriptions.is_empty());
    }

    #[test]
    fn dropped_subscriptions_are_forgotten_also_where_nothing_changes() {
        let (mut senders, kept) = subscribed();
        for _ in 0..1000 {
            let (sender, receiver) = bounded(SUBSCRIPTION_CAPACITY);
            senders.subscribe(sender);
            drop(receiver);
        }
        assert!(senders.subscriptions.len() <= FIRST_CLEANUP, "{} are kept", senders.subscriptions.len());
        assert!(received(&kept).iter().all(|event| event == "leader None"), "nothing but the present state");
    }
}
