//! Handing entries back to the group, with one call for each consumer and recipient.
//!
//! An entry that is *handed back* stays pending for an instance to take over, and this delivery uses no
//! attempt. Its *consumer* is the name under which this instance holds it. Its *recipient* (`to`) says which
//! instances may take it, and when.

use std::sync::Arc;

use super::operation::{Operation, OperationContext, TIME_SLICE, clear_and_end_heartbeats};
use super::settlement::Reassignment;
use crate::base::Instant;
use crate::base::text::counted;
use crate::runner::error::Error;
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::worker::holding::returns::hand_back;

impl Operation for Reassignment {
    fn entry(&self) -> Option<&FetchedEntry> {
        Some(&self.entry)
    }

    /// Hands the items back. That may take several calls, so it returns after one [`TIME_SLICE`] and leaves the
    /// rest in `items`.
    fn send(items: &mut Vec<Self>, context: &mut OperationContext<'_>) -> Result<(), Error> {
        let end_of_slice = Instant::now() + TIME_SLICE;
        while !items.is_empty() && Instant::now() < end_of_slice {
            send_next_call(items, context)?;
        }
        Ok(())
    }
}

/// Hands back the first item and all others with the same consumer and recipient, and removes them if that succeeds. `items`
/// must not be empty.
fn send_next_call(items: &mut Vec<Reassignment>, context: &mut OperationContext<'_>) -> Result<(), Error> {
    let consumer = Arc::clone(&items[0].entry.batch.consumer);
    let to = items[0].to.clone();
    let shares_call = |item: &Reassignment| item.entry.batch.consumer == consumer && item.to == to;

    let in_call = items.iter().filter(|item| shares_call(item));
    // `returned` gives an entry's id, and its count of deliveries without this one.
    let entries = Vec::from_iter(in_call.map(|item| item.entry.entry().returned()));
    if let Err(error) =
        hand_back(context.instance, context.queue, context.connection, &consumer, &to, &entries)
    {
        let tasks = counted(entries.len(), "task");
        return Err(Error::call(format!("hand {tasks} back to the group"), error));
    }

    let mut handed_back = Vec::from_iter(items.extract_if(.., |item| shares_call(item)));
    clear_and_end_heartbeats(&mut handed_back);
    Ok(())
}
