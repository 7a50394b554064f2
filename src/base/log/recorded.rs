//! Lets a unit test read the warnings and errors that its own thread logs.

use std::cell::RefCell;
use std::sync::Mutex;

use ::log::{LevelFilter, Log, Metadata, Record};

use crate::base::locked;

thread_local! {
    static LINES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

struct Recorder;

impl Log for Recorder {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        // A thread that is ending has no lines any more.
        LINES
            .try_with(|lines| {
                if let Some(lines) = &mut *lines.borrow_mut() {
                    lines.push(record.args().to_string());
                }
            })
            .ok();
    }

    fn flush(&self) {}
}

/// The warnings and errors that `body` logs on this thread. It misses those that `tr-log` delivers, such as a
/// stop's.
pub(crate) fn logged_by(body: impl FnOnce()) -> Vec<String> {
    // The level belongs to the process, so the recordings take turns.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = locked(&TURN);
    // This fails if another test has set it already.
    ::log::set_logger(&Recorder).ok();
    ::log::set_max_level(LevelFilter::Warn);

    LINES.set(Some(Vec::new()));
    body();
    ::log::set_max_level(LevelFilter::Off);
    LINES.take().unwrap_or_default()
}
