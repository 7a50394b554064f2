//! Since when a monitor has seen shards without a holder.

use std::collections::HashMap;
use std::time::SystemTime;

use crate::election::ShardsInspection;

/// For how many groups this is remembered.
const MAX_GROUPS: usize = 1000;

/// By group and shard. `None` stands for a group without candidates.
#[derive(Debug, Default)]
pub(super) struct UnheldShards(HashMap<String, HashMap<Option<String>, SystemTime>>);

impl UnheldShards {
    /// Returns when the shard that has been unheld for longest was first seen so.
    pub(super) fn note(
        &mut self,
        group: &str,
        found: &ShardsInspection,
        now: SystemTime,
    ) -> Option<SystemTime> {
        let before = self.0.remove(group).unwrap_or_default();
        let free =
            found.shards.iter().filter(|shard| shard.leader.is_none()).map(|shard| Some(shard.name.clone()));
        let no_candidate = found.members.iter().all(|member| !member.is_candidate).then_some(None);
        let unheld: HashMap<_, _> = free
            .chain(no_candidate)
            .map(|name| (name.clone(), before.get(&name).map_or(now, |since| now.min(*since))))
            .collect();
        let since = unheld.values().min().copied()?;
        if self.0.len() == MAX_GROUPS {
            // Most of them are probably gone.
            self.0.clear();
        }
        self.0.insert(group.to_owned(), unheld);
        Some(since)
    }
}
