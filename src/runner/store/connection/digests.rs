//! Sending large, frequent scripts by their digest. With EVAL the server receives and hashes the whole script at each
//! call, which takes longer than running it.
//!
//! EVALSHA is optional: the documented ACL and some proxies lack it.

use std::fmt;
use std::sync::{Mutex, MutexGuard};

use redis::{Arg, Cmd, cmd};
use sha1::{Digest, Sha1};

use crate::panics::locked;
use crate::redis::{Outcome, Reply};

const LARGE: usize = 8 << 10;
/// How often a script is sent in full before it counts as frequent.
const FREQUENT: u32 = 10;

/// The large scripts that were sent to one server or cluster.
#[derive(Default)]
pub(super) struct ScriptDigests(Mutex<KnownScripts>);

#[derive(Default)]
struct KnownScripts {
    /// The text, digest and number of calls of each.
    scripts: Vec<(Vec<u8>, String, u32)>,
    /// `None` until a probe has been answered.
    is_supported: Option<bool>,
}

impl ScriptDigests {
    /// The same command with EVALSHA, if that is worthwhile. `send` is used once, to ask whether the server has it.
    pub(super) fn shorten(&self, command: &Cmd, key: &str, send: impl FnOnce(&Cmd) -> Reply) -> Option<Cmd> {
        let mut arguments = command
            .args_iter()
            .map_while(|arg| if let Arg::Simple(bytes) = arg { Some(bytes) } else { None });
        arguments.next().filter(|name| name == b"EVAL")?;
        let digest = self.count(arguments.next().filter(|text| text.len() >= LARGE)?)?;
        if self.lock().is_supported.is_none() {
            // No script has this digest, so whatever the error says, nothing has run.
            let error = send(cmd("EVALSHA").arg("0".repeat(40)).arg(1).arg(key)).err()?;
            let is_supported = error.to_string().contains("NOSCRIPT");
            self.lock().is_supported = (error.outcome() == Outcome::Refused).then_some(is_supported);
        }
        self.lock().is_supported?.then_some(())?;
        let mut short = Cmd::with_capacity(command.args_iter().len(), 2048);
        short.arg("EVALSHA").arg(digest);
        arguments.for_each(|argument| _ = short.arg(argument));
        Some(short)
    }

    /// Whether a shortened command was not run, because the server has lost the script or the user the permission.
    pub(super) fn needs_text(&self, reply: &Reply) -> bool {
        let Some(error) = reply.as_ref().err().filter(|error| error.outcome() == Outcome::Refused) else {
            return false;
        };
        let text = error.to_string().to_lowercase();
        let is_denied = text.contains("'evalsha'") || text.contains("`evalsha`");
        if is_denied {
            self.lock().is_supported = Some(false);
        }
        is_denied || error.to_string().contains("NOSCRIPT")
    }

    /// Counts a call, and returns the digest of a frequent script.
    fn count(&self, text: &[u8]) -> Option<String> {
        let scripts = &mut self.lock().scripts;
        let Some((_, digest, calls)) = scripts.iter_mut().find(|(known, ..)| known == text) else {
            scripts.push((
                text.to_vec(),
                Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect(),
                1,
            ));
            return None;
        };
        *calls = calls.saturating_add(1);
        (*calls > FREQUENT).then(|| digest.clone())
    }

    fn lock(&self) -> MutexGuard<'_, KnownScripts> {
        locked(&self.0)
    }
}

impl fmt::Debug for ScriptDigests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScriptDigests").finish_non_exhaustive()
    }
}
