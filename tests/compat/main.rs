//! Frozen programs: `frozen/` pins what the last release's docs show, and runs it against the current code.
//!
//! If a program fails, a change has broken users' programs: fix the change. Only a deliberate break may edit
//! a program. Users must gain from that break, and the changelog must have its upgrade step. Edit the program
//! just as that step tells users to, and renew `SHA1SUMS` in the same commit. The fixtures in
//! `tests/fixtures` are never edited.
//!
//! Besides the crate, the programs depend only on [`harness`], which may be edited. They assert nothing about
//! text meant for people, ignore added fields and events, and do not measure time.

mod checksums;
#[allow(unreachable_code, reason = "it pins a conversion from `Infallible`")]
mod frozen;
mod harness;
