//! The help of `taskrunner check`.

pub(super) const NOTES: &str = "\
If Redis loses the lease, two instances can lead for up to one ttl. This command
reports server settings that allow that, and missing ACL permissions. Run it
with the URL that your instances use. It does not affect the election.

Exit status:
  0  no problems found
  1  Redis error or timeout (2 s), or the output could not be written
  2  invalid option or URL
  3  problems found, or the Redis user is not allowed to read the settings";
