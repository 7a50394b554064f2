//! The help of `taskrunner resign`, which has no options of its own.

pub(super) const NOTES: &str = "\
The leader sees the request at its next renewal, within about half its ttl. It
stops its work, releases the lease and stays out of the election for its --wait
interval. A Go TaskRunner leader cannot be asked to resign.

Exit status:
  0  the leader stepped down, or there was no leader
  1  the leader cannot be asked or did not step down within 30 s; Redis error
  2  invalid option or URL";
