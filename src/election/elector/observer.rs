//! Follows a group's leader without contending.

use crossbeam_channel::Receiver;

use super::Elector;
use super::builder::Builder;
use crate::election::leadership::Event;
use crate::election::model::{Error, Leader, Status};

/// Follows the leader of a group, and never writes to the store. Made by [`Builder::observe`]; dropping it stops it.
///
/// [The guide](crate::guide::election#following-the-leader) has an example.
#[derive(Debug)]
#[must_use = "dropping an observer stops it; keep it in a variable"]
pub struct Observer(Elector);

impl Builder {
    /// Starts an [`Observer`] instead of an elector. It never leads, so only `on_new_leader` and `on_error` are called.
    ///
    /// # Errors
    ///
    /// As [`start`](Self::start).
    pub fn observe(self) -> Result<Observer, Error> {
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
