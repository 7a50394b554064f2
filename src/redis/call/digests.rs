//! A connection sends each script once with `EVAL`, and from then on only its digest with `EVALSHA`.
//!
//! So a restart or a failover costs no extra round trip, and the user needs no permission to load scripts.
//!
//! `EVALSHA` is optional: the minimal ACL and some proxies refuse it, each in its own way. So the first script that is
//! repeated goes in full once more, and a harmless probe follows its reply. A caller that expects a repeat can probe earlier.
//! Digests are used once a probe is answered with `NOSCRIPT`.
//!
//! If a call with a digest fails for any other reason, scripts go in full until the next probe is answered, unless the
//! error shows that the server has accepted the call.

use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, io, mem};

use redis::{Value, cmd};
use sha1::{Digest as _, Sha1};

use crate::base::{locked, log};
use crate::redis::deadline::Deadline;
use crate::redis::error::CallError;
use crate::redis::error_code::{ErrorCode, is_within_script};
use crate::redis::server_error::{is_unknown_command, wording};
use crate::redis::wire::stream::Stream;

/// How many scripts get a digest. Further ones are always sent in full.
const MAX_SCRIPTS: usize = 256;
/// After this many probes in a row without a clear answer, `EVALSHA` counts as refused. A single one may have met an outage.
const MAX_PROBES: u32 = 3;
/// How long the next call waits for the reply to a probe before it is sent anyway.
const PROBE_WAIT: Duration = Duration::from_millis(20);

/// A script's SHA-1 in hexadecimal digits.
pub(in crate::redis) type Digest = [u8; 40];

/// A script's position among those that its endpoint knows.
type ScriptNumber = usize;

/// What one connection knows about scripts.
#[derive(Debug)]
pub(in crate::redis) struct SentScripts {
    shared: Arc<ScriptDigests>,
    /// Those that it has sent in full.
    numbers: Vec<ScriptNumber>,
    /// Whether the call in progress has a digest.
    has_digest: bool,
    probe: ProbeState,
}

#[derive(Debug, PartialEq)]
enum ProbeState {
    None,
    /// It follows the call in progress, if that succeeds.
    Due,
    /// Its reply is the next one in the stream.
    Sent,
}

/// What the connections of one endpoint know about scripts.
#[derive(Default)]
pub(in crate::redis) struct ScriptDigests(Mutex<KnownScripts>);

#[derive(Default)]
struct KnownScripts {
    /// Comparing a text is much faster than hashing it again. A script is hashed only once a repeat is due.
    scripts: Vec<(Box<[u8]>, Option<Digest>)>,
    is_supported: bool,
    failed_probes: u32,
}

impl SentScripts {
    pub(in crate::redis) fn new(shared: &Arc<ScriptDigests>) -> Self {
        Self { shared: Arc::clone(shared), numbers: Vec::new(), has_digest: false, probe: ProbeState::None }
    }

    /// The digest to send in place of this script. With `None`, the script must be sent in full.
    pub(in crate::redis) fn shorten(&mut self, text: &[u8]) -> Option<Digest> {
        let mut known = locked(&self.shared.0);
        (known.failed_probes < MAX_PROBES).then_some(())?;
        let number = known.number_of(text)?;
        if !self.numbers.contains(&number) {
            self.numbers.push(number);
        } else if known.is_supported {
            self.has_digest = true;
            return Some(*known.scripts[number].1.get_or_insert_with(|| digest_of(text)));
        } else if self.probe == ProbeState::None {
            self.probe = ProbeState::Due;
        }
        None
    }

    /// Hashes the scripts that were sent, and makes the probe due unless one has been answered.
    pub(in crate::redis) fn expect_repeat(&mut self) {
        let mut known = locked(&self.shared.0);
        for number in &self.numbers {
            let (text, digest) = &mut known.scripts[*number];
            digest.get_or_insert_with(|| digest_of(text));
        }
        if !known.is_supported && known.failed_probes == 0 && self.probe == ProbeState::None {
            self.probe = ProbeState::Due;
        }
    }

    /// Learns from the results of the call in progress.
    pub(in crate::redis) fn note_results(&mut self, results: &[Result<Value, CallError>]) {
        let has_digest = mem::take(&mut self.has_digest);
        for failure in results.iter().filter(|result| may_be_about_digests(result)) {
            // A probe would probably fail in the same way.
            self.probe = ProbeState::None;
            if has_digest {
                self.shared.note_failure(failure.as_ref().ok());
            }
        }
    }

    /// Sends the probe if it is due, and does not wait for the reply. Proxies need the key to choose a server.
    pub(in crate::redis) fn send_probe(
        &mut self,
        stream: &mut Stream,
        key: &str,
        deadline: &Deadline,
    ) -> io::Result<()> {
        if self.probe != ProbeState::Due {
            return Ok(());
        }
        self.probe = ProbeState::Sent;
        // No script has this digest.
        let probe = cmd("EVALSHA").arg("0".repeat(40)).arg(1).arg(key).get_packed_command();
        stream.send(&probe, deadline).map_err(|(_, error)| error)
    }

    /// Whether the stream can take the next call. It first waits briefly for the reply to a probe: a proxy may close the
    /// connection instead of answering, and a call that was already sent would then fail.
    pub(in crate::redis) fn is_usable(&mut self, stream: &mut Stream, deadline: &Deadline) -> bool {
        if self.probe == ProbeState::Sent {
            let reply = stream.receive(&deadline.share(4).at_most(PROBE_WAIT));
            if reply.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
                return true;
            }
            if self.end_probe(reply).is_err() {
                return false;
            }
        }
        stream.is_idle(deadline)
    }

    /// Receives the reply to the probe, if that is still to come.
    pub(in crate::redis) fn receive_probe(
        &mut self,
        stream: &mut Stream,
        deadline: &Deadline,
    ) -> io::Result<()> {
        if self.probe == ProbeState::Sent { self.end_probe(stream.receive(deadline)) } else { Ok(()) }
    }

    fn end_probe(&mut self, reply: io::Result<Value>) -> io::Result<()> {
        self.probe = ProbeState::None;
        self.shared.note_probe(reply.as_ref().ok());
        reply.map(drop)
    }
}

impl ScriptDigests {
    /// Notes the reply to a probe. Without one, the server may have closed the connection because of it.
    fn note_probe(&self, reply: Option<&Value>) {
        let mut known = locked(&self.0);
        known.is_supported = reply.is_some_and(lacks_script);
        known.failed_probes = match reply {
            _ if known.is_supported => 0,
            Some(reply) if denies_evalsha(reply) => MAX_PROBES,
            _ => known.failed_probes + 1,
        };
        if known.failed_probes == MAX_PROBES {
            drop(known);
            log::debug!("the server does not accept EVALSHA, so scripts are sent in full");
        }
    }

    /// Notes the error reply to a call that had a digest, or that no reply came.
    fn note_failure(&self, reply: Option<&Value>) {
        match reply {
            Some(reply) if denies_evalsha(reply) => self.note_probe(Some(reply)),
            Some(reply) if lacks_script(reply) => {}
            _ => locked(&self.0).is_supported = false,
        }
    }
}

impl KnownScripts {
    /// Adds the script if it is new. `None` if there are too many.
    fn number_of(&mut self, text: &[u8]) -> Option<ScriptNumber> {
        let found = self.scripts.iter().position(|(known, _)| **known == *text);
        if found.is_some() || self.scripts.len() == MAX_SCRIPTS {
            return found;
        }
        self.scripts.push((text.into(), None));
        Some(self.scripts.len() - 1)
    }
}

impl fmt::Debug for ScriptDigests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScriptDigests").finish_non_exhaustive()
    }
}

fn digest_of(text: &[u8]) -> Digest {
    let digits: String = Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
    std::array::from_fn(|at| digits.as_bytes()[at])
}

/// Whether this reply refuses a digest, because the server has lost the script or the user the permission. Nothing has run
/// then: an error within a script has other forms.
pub(in crate::redis) fn refuses_digest(reply: &Value) -> bool {
    lacks_script(reply) || denies_evalsha(reply)
}

/// Whether this is a failure that a refused digest could cause. A full server, a key of the wrong type and an error within
/// a script say nothing against digests, and can last for any number of calls.
fn may_be_about_digests(result: &Result<Value, CallError>) -> bool {
    match result {
        Ok(Value::ServerError(error)) => {
            !is_within_script(error)
                && !matches!(ErrorCode::of(error), ErrorCode::OutOfMemory | ErrorCode::WrongType)
        }
        Ok(_) => false,
        Err(_) => true,
    }
}

fn lacks_script(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if error.code() == "NOSCRIPT")
}

fn denies_evalsha(reply: &Value) -> bool {
    let Value::ServerError(error) = reply else { return false };
    (error.code() == "NOPERM" || is_unknown_command(error)) && wording(error).contains("evalsha")
}
