//! Reads what the loads of several queues consist of, in few round trips.

use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::backlog::{Backlog, backlog_command, parse_backlog};
use super::{QUEUE_AVERAGE, SINCE_RESUME, StatsStore, not_measured};
use crate::redis::{Reply, Request};
use crate::runner::error::Error;
use crate::runner::model::LimitInfo;
use crate::runner::store::limits::inspect::parse_limits;
use crate::runner::store::reply::{is_denied, malformed, unsigned};
use crate::runner::store::{QueueStore, Session};

/// Bounds the time for which one pipeline occupies the server.
pub(crate) const QUEUES_PER_TRIP: usize = 16;

/// What can be read about a queue. All of it is in the stream's slot.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum LoadPart {
    Backlog,
    /// The backlog without the wait of a coalescing key, which would take another call.
    Counts,
    /// The end of the last pause. It must follow the backlog.
    Resume,
    Pause,
    Averages,
    Limits,
}

/// The parts of one queue. Those that were not asked for have their defaults, as do details that the user may not read.
#[derive(Default)]
pub(crate) struct QueueReading {
    pub(crate) backlog: Backlog,
    pub(crate) is_paused: bool,
    pub(crate) averages: Option<Averages>,
    pub(crate) limits: Vec<LimitInfo>,
}

/// The moving averages of a queue's run times.
#[derive(Clone, Copy)]
pub(crate) struct Averages {
    /// Of about the last hundred runs, however old they are.
    pub(crate) usual: Duration,
    /// The same, unless the latest runs show a change of pace; see `queue_average.lua`. Predictions use this one.
    pub(crate) recent: Duration,
    /// Of the latest round of runs alone, however old it is. Zero if there is none.
    pub(crate) latest: Duration,
}

impl Averages {
    /// Reads the reply of `queue_average.lua`. `None` if the queue has had no runs lately.
    pub(super) fn parse(reply: &Value) -> Option<Self> {
        let [usual, recent, latest] = reply.as_sequence()? else { return None };
        let time = |micros| unsigned(micros).map(Duration::from_micros);
        Some(Self { usual: time(usual)?, recent: time(recent)?, latest: time(latest)? })
    }
}

impl StatsStore<'_> {
    /// Reads these parts of each queue, and returns the results in the same order.
    pub(crate) fn read_parts<'q>(
        &mut self,
        queues: impl IntoIterator<Item = &'q QueueStore>,
        parts: &[LoadPart],
    ) -> Vec<Result<QueueReading, Error>> {
        let queues = Vec::from_iter(queues);
        let request = |queue: &&QueueStore| {
            Request::about(&queue.keys.stream)
                .in_any_order()
                .with(parts.iter().map(|part| part.command(queue)))
        };

        let mut readings = Vec::new();
        for trip in queues.chunks(QUEUES_PER_TRIP) {
            let replies = self.session.connection.send_each(&Vec::from_iter(trip.iter().map(request)));
            for (queue, replies) in trip.iter().zip(replies) {
                let of_queue = parts.iter().copied().zip(replies);
                readings.push(self.session.for_queue(queue).stats().complete_reading(of_queue));
            }
        }
        readings
    }

    fn complete_reading(
        &mut self,
        replies: impl Iterator<Item = (LoadPart, Reply)>,
    ) -> Result<QueueReading, Error> {
        let Session { store, keys, .. } = self.session;
        let mut reading = QueueReading::default();
        for (part, reply) in replies {
            let is_detail = !matches!(part, LoadPart::Backlog | LoadPart::Counts);
            let failed = |error| {
                if is_detail {
                    Error::call(format!("read {:?}", part.key(store)), error)
                } else {
                    not_measured(keys, error)
                }
            };
            let value = match reply {
                Err(error) if is_detail && is_denied(&error) => continue,
                reply => reply.map_err(failed)?,
            };

            let invalid = || failed(malformed());
            match part {
                LoadPart::Backlog => reading.backlog = self.complete_backlog(value)?,
                LoadPart::Counts => reading.backlog = parse_backlog(value).ok_or_else(invalid)?,
                LoadPart::Resume => reading.backlog.note_resume(&value),
                LoadPart::Pause => reading.is_paused = value == Value::Int(1),
                LoadPart::Averages => reading.averages = Averages::parse(&value),
                LoadPart::Limits => reading.limits = parse_limits(value).ok_or_else(invalid)?.in_force,
            }
        }
        Ok(reading)
    }
}

impl LoadPart {
    fn key(self, queue: &QueueStore) -> String {
        match self {
            Self::Backlog | Self::Counts => queue.keys.stream.clone(),
            Self::Pause => queue.keys.paused(),
            Self::Averages | Self::Resume => queue.keys.history(),
            Self::Limits => queue.keys.limits(),
        }
    }

    fn command(self, queue: &QueueStore) -> Cmd {
        let key = self.key(queue);
        match self {
            Self::Backlog | Self::Counts => backlog_command(&queue.keys, queue.options.delete_on_ack),
            Self::Resume => SINCE_RESUME.eval(&[&key]),
            Self::Pause => cmd("EXISTS").arg(key).take(),
            Self::Averages => QUEUE_AVERAGE.eval(&[&key]),
            Self::Limits => cmd("HGETALL").arg(key).take(),
        }
    }
}
