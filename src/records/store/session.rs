//! The operations on a group's record, which both stores have.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use crate::base::Instant;
use crate::election::keys::ScannedKey;
use crate::records::value::{Encode, Field, Parse};
use crate::redis::CallError;

/// Reads and writes records. Groups are named by their lease keys, and each request to a server takes at most 2 s.
/// A write then waits for the replicas.
pub(crate) trait RecordSession: Send {
    /// Reads these fields of each group. With `for_update`, a replica is an error, because its data may be stale.
    fn read(
        &mut self,
        leases: &[String],
        fields: &[String],
        for_update: bool,
    ) -> Vec<Result<RawRecord, CallError>>;

    /// Ends later requests by this time, even if they have had less than their 2 s.
    fn set_deadline(&mut self, _deadline: Instant) {}

    /// Reads and writes this term's group over the election's connection whenever this session's own fails.
    #[cfg(feature = "cli")]
    fn fall_back_on(&mut self, _leadership: &crate::election::Leadership) {}

    /// Reads a single group.
    fn read_one(&mut self, lease: &str, fields: &[String], for_update: bool) -> Result<RawRecord, CallError> {
        self.read(&[lease.to_owned()], fields, for_update).pop().expect("one result for each group")
    }

    /// Reads these fields of hashes in one slot, in one round trip, without a lease or the time. Only a monitor needs it,
    /// so the embedded store returns no records.
    fn read_hashes(&mut self, _keys: &[String], _fields: &[String]) -> Result<Vec<RawRecord>, CallError> {
        Ok(Vec::new())
    }

    /// Sets fields, if no term has begun after this token's and the field `revision` has this value. Returns whether
    /// it did. On a server, the token 0 stands for a record without terms.
    fn write(
        &mut self,
        lease: &str,
        token: u64,
        revision: &str,
        fields: &[(String, String)],
    ) -> Result<bool, CallError>;

    /// Sets a field, and another to the holder's id, if this token's term has the lease. Returns whether it did. It needs no
    /// read, so it takes effect even while replies are lost.
    fn write_as_holder(
        &mut self,
        lease: &str,
        token: u64,
        field: &(String, String),
        holder_field: &str,
    ) -> Result<bool, CallError>;

    /// Sets fields, whoever leads.
    fn set(&mut self, lease: &str, fields: &[(String, String)]) -> Result<(), CallError>;

    /// The group's name, if it has shards, unless its last member has stopped cleanly.
    fn sharded_name(&mut self, lease: &str) -> Result<Option<String>, CallError>;

    /// Deletes a record except for its token, unless it is in use. Returns whether it did, which only a server does.
    #[cfg(feature = "runner")]
    fn forget(&mut self, _lease: &str) -> Result<bool, CallError> {
        Ok(false)
    }

    /// Lets instances win a parked lease at once. Returns whether it was parked, which only a server says.
    #[cfg(feature = "cli")]
    fn end_parking(&mut self, _lease: &str) -> Result<bool, CallError> {
        Ok(false)
    }

    /// A key on each primary that a user of this lease key may name. Empty if they cannot be listed.
    #[cfg(feature = "runner")]
    fn routes(&mut self, _lease: &str) -> Vec<String> {
        Vec::new()
    }

    fn leases(&mut self) -> Result<LeaseScan, CallError>;
}

/// The groups that a scan has found.
#[derive(Clone, Debug, Default)]
pub(crate) struct LeaseScan {
    /// The lease key of each group, and whether the group has shards.
    pub(crate) leases: BTreeMap<String, bool>,
    /// The lease keys of the shards of each sharded group.
    pub(crate) shards: BTreeMap<String, BTreeSet<String>>,
    /// The slots of each cluster node that could not be scanned, in words, and why.
    pub(crate) missed: Vec<(String, CallError)>,
    /// How many requests it took: about one for every 1,000 keys.
    pub(crate) steps: u32,
}

impl LeaseScan {
    pub(super) fn add(&mut self, key: ScannedKey<'_>) {
        match key {
            ScannedKey::Election { lease } => {
                self.leases.entry(lease.to_owned()).or_default();
            }
            ScannedKey::Sharded { lease } => {
                self.leases.insert(lease.to_owned(), true);
            }
            ScannedKey::Shard { group, shard } => {
                self.shards.entry(group.to_owned()).or_default().insert(shard.to_owned());
            }
        }
    }
}

/// A lease and fields of its term key, read atomically.
#[derive(Debug, Default)]
pub(crate) struct RawRecord {
    /// The store's clock in µs, if the user may read it.
    pub(crate) time: Option<u64>,
    /// The lease's value.
    pub(crate) holder: Option<String>,
    pub(crate) remaining: Option<Duration>,
    /// Read only for a free lease.
    pub(crate) changed_server: Option<ChangedServer>,
    pub(crate) fields: HashMap<String, String>,
}

/// A server that no instance of the group has reached since it has restarted or was promoted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChangedServer {
    pub(crate) uptime: Duration,
    /// Whether it may have changed again since its start.
    pub(crate) may_be_promoted: bool,
}

impl RawRecord {
    /// `None` if the field is absent or damaged, or has no value.
    pub(crate) fn get<T: Parse>(&self, field: Field<T>) -> Option<T> {
        T::parse(self.text(field)?)
    }

    /// Whether the field was set to this value, as precisely as it is stored.
    pub(crate) fn has<T: Encode>(&self, field: Field<T>, value: Option<T>) -> bool {
        self.text(field) == Some(&value.encode())
    }

    pub(crate) fn text<T>(&self, field: Field<T>) -> Option<&str> {
        self.fields.get(&*field.name).map(String::as_str)
    }
}
