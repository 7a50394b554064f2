//! `taskrunner campaign`: one candidate, and a line for each event.

pub(super) mod lines;
mod sample;
mod writer;

use std::io;
use std::process;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Scope, ScopedJoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use signal_hook::iterator::{Handle, Signals};

use self::lines::{CampaignLine, LineContent};
use crate::base::named_thread;
use crate::cli::args::CampaignOptions;
use crate::cli::http::BoundAddress;
use crate::cli::output::{CliError, Format, exit_with, io_error, print, thread_refused};
use crate::election::{Elector, Error, Event, RedisStore};

/// Contends until a signal comes.
pub(crate) fn run(options: &CampaignOptions) -> Result<(), CliError> {
    let store = options.target.store()?;
    // Before the elector starts, so that no signal can end the process without a release.
    let (signals, guard) = watch_signals().map_err(|error| io_error("cannot listen for signals", &error))?;
    let address = options.lease.http.as_deref().map(BoundAddress::new).transpose()?;
    let elector = Arc::new(start(options, store)?);
    let _http = address.map(|address| address.serve(Arc::clone(&elector), None)).transpose()?;
    let printer = Printer { format: options.format, id: elector.id().to_owned() };
    thread::scope(|scope| {
        // Moved in here, so that it is dropped before the scope waits for its threads, also after a panic.
        let guard = guard;
        let is_stopping = Arc::clone(&guard.is_stopping);
        let elector = &*elector;
        // A thread of its own stops the elector. If nobody reads the output, printing blocks, but the lease is still
        // released and the process still ends.
        let (stopping, stopped) = bounded::<()>(0);
        let stopper = spawn(scope, "tr-stop", move || {
            let _stopping = stopping;
            wait_for_signal(signals, &is_stopping);
            let outcome = elector.stop();
            exit_if_output_is_blocked();
            outcome
        })?;
        let printed = print_events(scope, elector, options.sample, &stopped, &printer);
        drop(guard);
        let outcome = stopper.join().expect("stop() does not panic");
        let (end, sampler) = printed?;
        finish(end, outcome, sampler, &printer)
    })
}

/// Prints what happens until the elector has ended. Fails if a line cannot be written.
fn print_events<'scope>(
    scope: &'scope Scope<'scope, '_>,
    elector: &'scope Elector,
    period: Option<Duration>,
    stopped: &Receiver<()>,
    printer: &Printer,
) -> Result<(LastEvent, Sampler), CliError> {
    let events = elector.events();
    let (id, key) = (elector.id().to_owned(), elector.key().to_owned());
    printer.print(&CampaignLine::now(LineContent::Started { id, key }))?;
    let sampler = Sampler::start(scope, elector, period)?;
    loop {
        let line = select! {
            // stop() has returned, so the remaining events are here already. `Stopped` is missing if the elector's threads
            // did not end in time.
            recv(stopped) -> _ => {
                for event in events.try_iter().take_while(|event| !matches!(event, Event::Stopped)) {
                    printer.print(&CampaignLine::from_event(event))?;
                }
                return Ok((LastEvent::Stopped, sampler));
            }
            recv(events) -> event => match event {
                // finish() prints this line, after the last reading.
                Ok(Event::Stopped) => return Ok((LastEvent::Stopped, sampler)),
                Ok(event) => CampaignLine::from_event(event),
                Err(_) => return Ok((LastEvent::Missing, sampler)),
            },
            recv(sampler.lines) -> line => match line {
                Ok(line) => line,
                Err(_) => return Err(CliError::Runtime("the sampling thread has ended".to_owned())),
            },
        };
        printer.print(&line)?;
    }
}

/// How the events ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LastEvent {
    Stopped,
    /// The channel disconnected without `Stopped`, because a thread of the elector has panicked.
    Missing,
}

/// Prints the remaining lines. `outcome` is what `stop()` returned.
fn finish(
    end: LastEvent,
    outcome: Result<(), Error>,
    sampler: Sampler,
    printer: &Printer,
) -> Result<(), CliError> {
    for line in sampler.finish() {
        printer.print(&line)?;
    }
    if end == LastEvent::Stopped {
        printer.print(&CampaignLine::now(LineContent::Stopped))?;
    }
    outcome.map_err(|error| CliError::Runtime(error.to_string()))?;
    match end {
        LastEvent::Stopped => Ok(()),
        LastEvent::Missing => Err(CliError::Runtime("the elector has ended without a stop".to_owned())),
    }
}

fn start(options: &CampaignOptions, store: RedisStore) -> Result<Elector, CliError> {
    let mut builder = options.lease.builder(store, &options.target.group).priority(options.priority);
    if let Some(path) = options.write_token.clone() {
        builder = builder.lead(move |leadership| {
            writer::run(&leadership, &path);
            Ok(())
        });
    }
    Ok(builder.start()?)
}

/// The thread that reads whether this instance leads, if `--sample` asks for it.
struct Sampler {
    quit: Sender<()>,
    lines: Receiver<CampaignLine>,
    /// Without a thread, this keeps `lines` connected.
    idle: Option<Sender<CampaignLine>>,
}

impl Sampler {
    /// How many lines can wait to be printed before the sampler waits, too.
    const CAPACITY: usize = 256;

    fn start<'scope>(
        scope: &'scope Scope<'scope, '_>,
        elector: &'scope Elector,
        period: Option<Duration>,
    ) -> Result<Self, CliError> {
        let (quit, quitting) = bounded(0);
        let (sender, lines) = bounded(Self::CAPACITY);
        let Some(period) = period else {
            return Ok(Self { quit, lines, idle: Some(sender) });
        };
        spawn(scope, "tr-sample", move || sample::run(elector, period, &quitting, &sender))?;
        Ok(Self { quit, lines, idle: None })
    }

    /// Ends the thread and returns the remaining lines. The last one is of a reading after this call.
    fn finish(self) -> impl Iterator<Item = CampaignLine> {
        let Self { quit, idle, lines } = self;
        drop((quit, idle));
        lines.into_iter()
    }
}

struct Printer {
    format: Format,
    /// This instance's.
    id: String,
}

impl Printer {
    fn print(&self, line: &CampaignLine) -> Result<(), CliError> {
        // People read these elsewhere: errors in the log, which does not repeat each of them, and that this instance leads in
        // the line for its promotion.
        let is_shown_already = match &line.content {
            LineContent::Error { .. } => true,
            LineContent::Leader(Some((id, _))) => *id == self.id,
            _ => false,
        };
        if self.format == Format::Text && is_shown_already {
            return Ok(());
        }
        print(line.render(self.format))
    }
}

/// Ends [`wait_for_signal`] when it is dropped.
struct SignalGuard {
    handle: Handle,
    is_stopping: Arc<AtomicBool>,
}

impl Drop for SignalGuard {
    fn drop(&mut self) {
        // From now on the next signal ends the process, even if it is the first.
        self.is_stopping.store(true, Ordering::SeqCst);
        self.handle.close();
    }
}

/// Signals within this time are one. `timeout`, for example, sends its signal to the process and at once to its group.
const ONE_SIGNAL: Duration = Duration::from_millis(500);

/// The first signal ends [`wait_for_signal`]. A later one has its default action: it ends the process.
fn watch_signals() -> io::Result<(Signals, SignalGuard)> {
    let is_stopping = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        flag::register_conditional_default(signal, Arc::clone(&is_stopping))?;
    }
    let signals = Signals::new([SIGTERM, SIGINT])?;
    let handle = signals.handle();
    Ok((signals, SignalGuard { handle, is_stopping }))
}

/// How long a reader has for the last lines.
const LAST_LINES: Duration = Duration::from_secs(2);

/// Ends the process after [`LAST_LINES`], if it still runs because nobody reads its output.
fn exit_if_output_is_blocked() {
    let end = || {
        thread::sleep(LAST_LINES);
        // On a thread of its own, because standard error can be blocked, too.
        thread::spawn(|| exit_with("stopped, but nobody reads standard output; the last lines are lost", 1));
        thread::sleep(LAST_LINES / 20);
        process::exit(1);
    };
    // If there is no thread left, a second signal still ends the process.
    named_thread("tr-exit").spawn(end).ok();
}

/// Returns after a signal, or when the [`SignalGuard`] is dropped.
fn wait_for_signal(mut signals: Signals, is_stopping: &Arc<AtomicBool>) {
    signals.forever().next();
    let later = Arc::clone(is_stopping);
    let set = move || {
        thread::sleep(ONE_SIGNAL);
        later.store(true, Ordering::SeqCst);
    };
    if named_thread("tr-signal").spawn(set).is_err() {
        is_stopping.store(true, Ordering::SeqCst);
    }
}

fn spawn<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    run: impl FnOnce() -> T + Send + 'scope,
) -> Result<ScopedJoinHandle<'scope, T>, CliError> {
    named_thread(name).spawn_scoped(scope, run).map_err(thread_refused)
}
