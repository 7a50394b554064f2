//! Everything that differs between operating systems. No other part of the library knows which one it runs on.
//!
//! `unix.rs` and `windows.rs` offer the same items. `socket.rs` has the calls that rustix makes alike on both.

#[cfg(not(any(unix, windows)))]
compile_error!("taskrunner needs Linux, macOS or Windows");

mod socket;
#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

pub(crate) use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
pub(crate) use socket::{
    Connecting, Interest, connect_result, poll, receive, send, set_reset_on_close, shut_down, start_connect,
};
#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// The name of this machine.
#[cfg(feature = "runner")]
pub(crate) fn machine_name() -> String {
    gethostname::gethostname().to_string_lossy().into_owned()
}

/// Whether the process, or the system, has too many open files or sockets.
#[cfg(feature = "runner")]
pub(crate) fn lacks_descriptor(error: &std::io::Error) -> bool {
    rustix::io::Errno::from_io_error(error).is_some_and(|errno| OUT_OF_DESCRIPTORS.contains(&errno))
}
