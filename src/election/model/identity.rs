//! The name and metadata that a user gives to an instance.

use super::PARKED_PREFIX;
use super::error::Error;
use super::group::InstanceId;

/// The longest instance name, in bytes. Every answer about the leader contains it.
const LONGEST_NAME: usize = 256;
/// The same for metadata.
const LONGEST_METADATA: usize = 1024;

#[derive(Default)]
pub(crate) struct Identity {
    pub(crate) name: Option<String>,
    pub(crate) metadata: Option<String>,
}

impl Identity {
    pub(crate) fn check(&self) -> Result<(), Error> {
        let length = self.metadata.as_ref().map_or(0, String::len);
        if length > LONGEST_METADATA {
            return Err(Error::options(format!(
                "the instance's metadata has {length} bytes; it must have at most {LONGEST_METADATA}"
            )));
        }
        self.name.as_deref().map_or(Ok(()), check_name)
    }

    /// Checks the settings and draws a new id.
    pub(crate) fn new_id(&self) -> Result<InstanceId, Error> {
        self.check()?;
        Ok(InstanceId::random(self.name.as_deref())?.with_metadata(self.metadata.as_deref()))
    }
}

/// Refuses a name that is unfit for the lease's value, or for the messages that show it.
fn check_name(name: &str) -> Result<(), Error> {
    // The lease's value is the name, a slash and a random part. With this prefix, the others would take it for a parked
    // lease, under which nobody leads.
    if format!("{name}/").starts_with(PARKED_PREFIX) {
        return Err(Error::options(
            "the instance's name must not be hold, or begin with hold/, which marks a parked lease",
        ));
    }
    if name.is_empty() || name.len() > LONGEST_NAME || name.chars().any(char::is_control) {
        return Err(Error::options(format!(
            "the instance's name has {} bytes; it must have from 1 to {LONGEST_NAME}, and no control characters",
            name.len(),
        )));
    }
    Ok(())
}
