//! Fetching new entries, as many as the workers can start soon.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::instance::Instance;
use super::returns::return_unreceived;
use crate::clock::Instant;
use crate::redis::{CallError, Outcome};
use crate::runner::backoff::Backoff;
use crate::runner::error::Error;
use crate::runner::model::Entry;
use crate::runner::store::{BoundedConnection, lacks_group, may_lack_group};

/// How far ahead entries are fetched: some round trips, and a moment in which a busy machine runs other threads.
const FETCH_AHEAD: Duration = Duration::from_millis(20);

/// How fast the workers finish entries.
#[derive(Debug)]
struct Throughput {
    finished: u64,
    measured_at: Instant,
    /// How many entries the workers finish in `FETCH_AHEAD`, by the last two measurements.
    ahead: [u64; 2],
}

impl Throughput {
    fn new(now: Instant) -> Self {
        Self { finished: 0, measured_at: now, ahead: [0; 2] }
    }

    /// Measures the workers, which have finished this many entries since the start.
    fn measure(&mut self, finished: u64, now: Instant) {
        let (time, count) =
            (now.saturating_duration_since(self.measured_at), finished.saturating_sub(self.finished));
        // A shorter measurement would be a matter of chance.
        if time < FETCH_AHEAD {
            return;
        }
        let ahead = u128::from(count) * FETCH_AHEAD.as_nanos() / time.as_nanos();
        self.ahead = [u64::try_from(ahead).unwrap_or(u64::MAX), self.ahead[0]];
        (self.finished, self.measured_at) = (finished, now);
    }

    /// How many entries one of this many fetchers should ask for. `idle` is the number of idle workers minus that of
    /// waiting entries; `reserved` is how many entries are being fetched.
    fn fetch_count(&self, idle: i64, reserved: u32, fetchers: u32) -> u32 {
        // The lower one, since long tasks that end at the same time by chance look fast once.
        let ahead = self.ahead[0].min(self.ahead[1]);
        let room = i64::try_from(ahead).unwrap_or(i64::MAX).saturating_add(idle);
        let room = u64::try_from(room).unwrap_or(0);
        let own = room.saturating_sub(reserved.into()).min(room.div_ceil(fetchers.into()));
        u32::try_from(own).unwrap_or(u32::MAX)
    }
}

/// Fetches new entries as this consumer, until the task runner stops.
pub(crate) fn fetch(instance: &Instance, consumer: &str, shared: &mut BoundedConnection) {
    let consumer: Arc<str> = consumer.into();
    let connection = &mut instance.queue.store.blocking_connection(&instance.ending, shared.call_limit());
    let stopping = &instance.stopping;
    let mut throughput = Throughput::new(Instant::now());
    let mut backoff = Backoff::default();
    instance.queue.cursors.begin(&consumer, Instant::now());
    let mut has_more = true;
    while !stopping.is_set() {
        if let Err(error) = check_acknowledge(instance, shared) {
            instance.report_unless(stopping, error);
            stopping.wait(backoff.next());
            continue;
        }
        throughput.measure(instance.pool.finished(), Instant::now());
        let (fetchers, max) = (instance.settings.fetchers, instance.queue.fetch_sizes().next());
        let fetch_count = |idle, reserved| throughput.fetch_count(idle, reserved, fetchers).min(max);
        // Dropped only when the entries are accepted, and so count as waiting: in between, other fetchers would take the
        // workers for idle and fetch entries for them, too.
        let Some(reservation) = instance.pool.reserve(fetch_count) else {
            instance.pool.wait_for_room(stopping.receiver());
            continue;
        };
        match read_new(instance, &consumer, connection, reservation.count(), !has_more) {
            Ok(entries) => {
                backoff.reset();
                has_more = !entries.is_empty();
                if let Some(last) = entries.last() {
                    instance.queue.cursors.advance(&consumer, &last.id);
                    instance.queue.fetch_sizes().record(entries.len(), entries.iter().map(Entry::size).sum());
                    instance.accept(&consumer, entries, &HashSet::new());
                }
                drop(reservation);
            }
            Err(error) if may_lack_group(&error) => {
                drop(reservation);
                if lacks_group(&error) {
                    instance.queue.cursors.begin(&consumer, Instant::now());
                }
                if let Err(error) = instance.create_group(connection) {
                    instance.report_unless(stopping, error);
                    stopping.wait(backoff.next());
                }
            }
            Err(error) => {
                instance.queue.can_acknowledge.store(false, Ordering::Relaxed);
                // The reply may have been too large to arrive in time.
                if error.outcome() == Outcome::Unknown {
                    instance.queue.fetch_sizes().failed(reservation.count());
                }
                drop(reservation);
                let action = format!("fetch from the stream {:?}", instance.queue.store.keys.stream);
                instance.report_unless(stopping, Error::call(action, error));
                stopping.wait(backoff.next());
            }
        }
    }
}

/// Fails if tasks could be fetched but not acknowledged, as on a server at `maxclients`. They would all run twice.
fn check_acknowledge(instance: &Instance, shared: &mut BoundedConnection) -> Result<(), Error> {
    let queue = &instance.queue;
    if !queue.can_acknowledge.load(Ordering::Relaxed) {
        let failed =
            |error| Error::call(format!("fetch from the stream {:?}", queue.store.keys.stream), error);
        queue.store.check_acknowledge(shared).map_err(failed)?;
        queue.can_acknowledge.store(true, Ordering::Relaxed);
    }
    Ok(())
}

/// Reads new entries. If `blocks` is set, the server waits for one, for as long as the block time.
fn read_new(
    instance: &Instance,
    consumer: &str,
    connection: &mut BoundedConnection,
    count: u32,
    blocks: bool,
) -> Result<Vec<Entry>, CallError> {
    // Does something only if the reply to the last fetch was lost: its entries are pending, and nobody runs them.
    return_unreceived(instance, connection, consumer)?;
    let Instance { settings, stopping, .. } = instance;
    // So that a stop does not have to wait for this call.
    if stopping.is_set() {
        return Ok(Vec::new());
    }
    let entries = instance.queue.store.read_new(
        connection,
        consumer,
        count,
        blocks.then_some(settings.block),
        stopping,
    );
    if entries.is_ok() {
        instance.queue.has_group.store(true, Ordering::Release);
    }
    let is_reply_lost = entries.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown);
    instance.queue.cursors.set_reply_lost(consumer, is_reply_lost);
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_much_is_fetched_as_idle_workers_and_their_speed_can_do() {
        let now = Instant::now();
        let ms = |millis| now + Duration::from_millis(millis);
        let mut throughput = Throughput::new(now);
        let share = |throughput: &Throughput, idle| throughput.fetch_count(idle, 0, 1);
        assert_eq!(share(&throughput, 10), 10);
        assert_eq!(share(&throughput, -3), 0);
        // Eight finished in 40 ms are four in the 20 ms ahead, if that is no chance.
        throughput.measure(8, ms(40));
        assert_eq!((share(&throughput, 0), share(&throughput, 10)), (0, 10));
        throughput.measure(16, ms(80));
        assert_eq!((share(&throughput, 0), share(&throughput, -4), share(&throughput, 10)), (4, 0, 14));
        // At full speed.
        throughput.measure(100_016, ms(100));
        throughput.measure(200_016, ms(120));
        assert_eq!(share(&throughput, 0), 100_000);
        // A long task: nothing is fetched for later.
        throughput.measure(200_016, ms(10_000));
        assert_eq!((share(&throughput, 0), share(&throughput, 1)), (0, 1));
        // Ten of them end together, which is no speed.
        for (finished, at) in [(200_017, 20_000), (200_026, 20_000), (200_026, 20_020), (200_026, 20_040)] {
            throughput.measure(finished, ms(at));
            assert_eq!(share(&throughput, 0), 0, "{finished} at {at} ms");
        }
    }

    #[test]
    fn several_fetchers_together_ask_for_the_room_there_is() {
        let throughput = Throughput::new(Instant::now());
        let mut asked = 0;
        let counts = [(); 5].map(|()| {
            let count = throughput.fetch_count(10, asked, 4);
            asked += count;
            count
        });
        assert_eq!(counts, [3, 3, 3, 1, 0]);
    }
}
