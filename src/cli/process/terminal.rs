//! The controlling terminal. The command runs in a background process group, so it cannot read from it.

use std::fs::File;
use std::io;

use rustix::termios::{LocalModes, tcgetattr};

/// Whether this process has a controlling terminal that has not hung up.
pub(crate) fn exists() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Whether writing a message from the background raises SIGTTOU, as after `stty tostop`.
pub(crate) fn stops_background_writers() -> bool {
    tcgetattr(io::stderr()).is_ok_and(|settings| settings.local_modes.contains(LocalModes::TOSTOP))
}
