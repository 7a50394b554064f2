//! A logger that is slower than a callback, for tests of what an exit in that callback would leave in the
//! log.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use log::{LevelFilter, Log, Metadata, Record};

/// How long each message takes. A callback that does not wait for the logger begins well within this.
const DELAY: Duration = Duration::from_millis(20);

struct SlowLog(Mutex<String>);

impl Log for SlowLog {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        thread::sleep(DELAY);
        eprintln!("{}", record.args());
        self.0.lock().expect("no panic").push_str(&format!("{}\n", record.args()));
    }

    fn flush(&self) {}
}

static LOG: SlowLog = SlowLog(Mutex::new(String::new()));

/// Makes it the process's logger, at the level info. It also writes to standard error.
pub fn install() {
    log::set_logger(&LOG).expect("the process has no other logger");
    log::set_max_level(LevelFilter::Info);
}

/// The lines that the logger has finished.
pub fn written() -> String {
    LOG.0.lock().expect("no panic").clone()
}
