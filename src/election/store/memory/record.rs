//! Records in the embedded store, in the same format as on a server.
//!
//! A record is a group's history of terms and runs. `store/record.rs` describes its fields.

use std::collections::HashMap;

use crate::election::model::{Answer, InstanceId, JobScript, LeaseOperation, LeaseScript};
use crate::election::store::record::ring_field;

type RecordFields = HashMap<String, String>;

/// The fields of each group's record, by lease key.
#[derive(Default)]
pub(crate) struct MemoryRecords(pub(crate) HashMap<String, RecordFields>);

impl MemoryRecords {
    /// Whether the group has recorded any run of a job.
    pub(super) fn has_runs(&self, lease: &str) -> bool {
        self.0.get(lease).is_some_and(|fields| fields.contains_key("runs"))
    }

    /// Updates the group's record after an operation, as `term_began.lua`, `term_ended.lua` and `record_failure.lua`
    /// do. Shards keep no history.
    pub(super) fn note(&mut self, operation: &LeaseOperation, answer: &Answer, time_us: u64) {
        let LeaseOperation { group, id, script, .. } = operation;
        let is_attempt = matches!(script, LeaseScript::Acquire { .. });
        // A release or a failure counts only if the store has accepted it, which the answer shows.
        let ends_term = matches!(answer, Answer::Released | Answer::HandedOver | Answer::Recorded);
        if group.is_shard() || !(is_attempt || ends_term) {
            return;
        }

        let fields = self.0.entry(group.lease().to_owned()).or_default();
        // Even an attempt that does not win names the group, because readers cannot derive the name from the hashed
        // key.
        fields.entry("name".to_owned()).or_insert_with(|| group.name().to_owned());
        fields.entry("kind".to_owned()).or_insert_with(|| group.kind().to_string());
        match (script, answer) {
            (_, Answer::Won { token, .. }) => begin_term(fields, operation, *token, time_us),
            (LeaseScript::Release { token, reason }, _) => {
                end_term(fields, id, *token, reason, Some(time_us));
            }
            (LeaseScript::Job(JobScript::RecordFailure { token, reason, error }), _) => {
                fields.insert("failure".to_owned(), format!("{token} {time_us} {id}\n{error}"));
                // The lease is released later, after the clean-up.
                let released_at = None;
                end_term(fields, id, *token, reason, released_at);
            }
            // Only a win, a release or a failure changes the history.
            _ => {}
        }
    }
}

/// Appends a term to the history, with `- open` in place of its end and reason, and stores its leader's metadata.
fn begin_term(fields: &mut RecordFields, operation: &LeaseOperation, token: u64, time_us: u64) {
    let LeaseOperation { group, id, .. } = operation;
    let number = term_count(fields) + 1;
    // The leader's kind replaces the one that an earlier instance has recorded.
    fields.insert("kind".to_owned(), group.kind().to_string());
    fields.insert("since".to_owned(), time_us.to_string());
    fields.insert("terms".to_owned(), number.to_string());
    fields.insert(ring_field("term", number), format!("{token} {time_us} - open {id}"));

    if let Some(metadata) = id.metadata() {
        fields.insert("metadata".to_owned(), metadata.to_owned());
        // The metadata stays after the term, so readers must be able to tell whose it is.
        fields.insert("metadata_by".to_owned(), id.to_string());
    }
}

/// Records why the latest term has ended. `released_us` is `None` for a failure, which is recorded ahead of the
/// release.
fn end_term(fields: &mut RecordFields, id: &InstanceId, token: u64, reason: &str, released_us: Option<u64>) {
    let since = fields.get("since").map_or("", String::as_str);
    let ended = released_us.map_or("-".to_owned(), |time| time.to_string());
    let entry = format!("{token} {since} {ended} {reason} {id}");
    fields.insert(ring_field("term", term_count(fields)), entry);
}

fn term_count(fields: &RecordFields) -> u64 {
    fields.get("terms").and_then(|count| count.parse().ok()).unwrap_or(0)
}
