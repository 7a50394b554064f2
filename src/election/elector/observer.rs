//! Follows a group's leader without contending.

use crossbeam_channel::Receiver;

use super::Elector;
use super::builder::Builder;
use crate::election::leadership::Event;
use crate::election::model::{Error, Leader, Status};

/// Follows the leader of a group, and never writes to the store. Made by [`Builder::observe`]; dropping it stops it.
///
/// Its Redis user needs only `+eval +get +pttl +hmget +subscribe`. For a single lookup, use `election::inspect`.
///
/// # Forwarding requests to the leader
///
/// Give each instance its address as [`metadata`](Builder::metadata). A gateway then asks its observer who leads. An instance
/// that can lead reads the leader from [`Elector::status`] for each request, or sets [`on_new_leader`](Builder::on_new_leader).
/// If there is no leader, ask the client to retry.
///
/// The address is only a hint:
///
/// - **Retry a refused connection.** Followers can learn of a leader before its service listens.
/// - **Check [`is_leader`](Elector::is_leader) in the receiver.** Its term may have ended meanwhile.
/// - **Never forward a request that was forwarded to you.** If the leader crashes and restarts quickly, its old lease still
///   has its address. The new process would then keep forwarding to itself.
///
/// # How current the answer is
///
/// | Situation | When followers and observers find out |
/// |---|---|
/// | The leader stops or steps down | Followers immediately. Observers and drained instances wait 25 ms for a successor to win. |
/// | The leader crashes | When the lease would have expired, or after `wait` if that is sooner |
/// | A group without a leader gets one | Observers poll at intervals that double from 25 ms up to the lesser of ttl / 2 and `wait`. |
/// | Redis is unreachable | Followers keep the last known leader, and `status().failing_since` is set. The leader knows none once its term has ended. |
///
/// A term that begins and ends between two lookups goes unreported.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use taskrunner::election::{Elector, MemoryStore};
///
/// fn main() -> Result<(), taskrunner::election::Error> {
///     let store = MemoryStore::new();
///     let observer = Elector::builder(store.clone(), "api")
///         .on_new_leader(|leader| println!("{} leads at {:?}", leader.id, leader.metadata))
///         .observe()?;
///     let _server = Elector::builder(store, "api").metadata("10.0.0.1:8080").start()?;
///     while observer.leader().is_none() {
///         std::thread::sleep(Duration::from_millis(10));
///     }
///     observer.stop()
/// }
/// ```
#[derive(Debug)]
#[must_use = "dropping an observer stops it; keep it in a variable"]
pub struct Observer(Elector);

/// # Following without leading
impl Builder {
    /// Starts an [`Observer`] instead of an elector. It never leads, so only `on_new_leader` and `on_error` are called.
    /// Any other callback or leader work gets a warning.
    ///
    /// [`Observer`] has an example.
    ///
    /// # Errors
    ///
    /// As [`start`](Self::start).
    pub fn observe(self) -> Result<Observer, Error> {
        self.settings.log_functions_of_observer();
        self.candidate(false).start().map(Observer)
    }
}

impl Observer {
    /// The last known leader. Never blocks.
    #[must_use]
    pub fn leader(&self) -> Option<Leader> {
        self.0.status().leader
    }

    /// As [`Elector::status`]. [`Status::failing_since`] shows when the leader may be out of date.
    #[must_use]
    pub fn status(&self) -> Status {
        self.0.status()
    }

    /// As [`Elector::events`].
    #[must_use]
    pub fn events(&self) -> Receiver<Event> {
        self.0.events()
    }

    /// Ends the observer's threads.
    ///
    /// # Errors
    ///
    /// As [`Elector::stop`].
    pub fn stop(&self) -> Result<(), Error> {
        self.0.stop()
    }
}
