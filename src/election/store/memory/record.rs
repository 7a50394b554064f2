//! Records in the embedded store, in the same format as on a server.

use std::collections::HashMap;

use crate::election::model::{Action, Answer, LeaseOperation};
use crate::election::store::record::ring_field;

/// The fields of each group's record, by lease key.
#[derive(Default)]
pub(crate) struct MemoryRecords(pub(crate) HashMap<String, HashMap<String, String>>);

impl MemoryRecords {
    pub(super) fn has_runs(&self, lease: &str) -> bool {
        self.0.get(lease).is_some_and(|fields| fields.contains_key("runs"))
    }

    /// Does what `term_began.lua`, `term_ended.lua` and `record_failure.lua` do, except for shards.
    pub(super) fn note(&mut self, operation: &LeaseOperation, answer: &Answer, time_us: u64) {
        let is_attempt = matches!(operation.action, Action::Acquire { .. });
        if operation.group.is_shard()
            || !(is_attempt || matches!(answer, Answer::Released | Answer::HandedOver | Answer::Recorded))
        {
            return;
        }
        let LeaseOperation { group, id, .. } = operation;
        let fields = self.0.entry(group.lease().to_owned()).or_default();
        fields.entry("name".to_owned()).or_insert_with(|| group.name().to_owned());
        fields.entry("kind".to_owned()).or_insert_with(|| group.kind().to_string());
        let count: u64 = fields.get("terms").and_then(|count| count.parse().ok()).unwrap_or(0);
        if let Answer::Won { token, .. } = answer {
            let mut set = |name: &str, value: String| fields.insert(name.to_owned(), value);
            set("kind", group.kind().to_string());
            set("since", time_us.to_string());
            set("terms", (count + 1).to_string());
            set(&ring_field("term", count + 1), format!("{token} {time_us} - open {id}"));
            if let Some(metadata) = id.metadata() {
                set("metadata", metadata.to_owned());
                set("metadata_by", id.to_string());
            }
        }
        let (reason, error) = operation.end_reason();
        let (token, ended) = match operation.action {
            Action::Release { token } => (token, time_us.to_string()),
            Action::RecordFailure { token } => {
                fields.insert("failure".to_owned(), format!("{token} {time_us} {id}\n{error}"));
                (token, "-".to_owned())
            }
            _ => return,
        };
        let since = fields.get("since").cloned().unwrap_or_default();
        fields.insert(ring_field("term", count), format!("{token} {since} {ended} {reason} {id}"));
    }
}
