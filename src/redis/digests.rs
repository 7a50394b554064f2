//! A connection sends each script once with `EVAL`, and from then on only its digest with `EVALSHA`.
//!
//! So a restart or a failover costs no extra round trip, and the user needs no permission to load scripts.
//!
//! `EVALSHA` is optional: the minimal ACL and some proxies refuse it, each in its own way. So the first script that is
//! repeated goes in full once more, with a harmless probe behind it. Digests are used only if that is answered with `NOSCRIPT`.

use std::fmt;
use std::sync::Mutex;

use redis::{Cmd, ServerError, Value, cmd};
use sha1::{Digest as _, Sha1};

use super::server_error::is_unknown_command;
use crate::log;
use crate::panics::locked;

/// How many scripts get a digest. Further ones are always sent in full.
const MAX_SCRIPTS: usize = 256;

/// A script's SHA-1 in hexadecimal digits.
pub(super) type Digest = [u8; 40];

/// A script's position among those that its endpoint knows.
pub(super) type ScriptNumber = usize;

/// How a call names its script.
pub(super) enum ScriptForm {
    Text,
    TextAndProbe,
    Digest(Digest),
}

/// What the connections of one endpoint know about scripts.
#[derive(Default)]
pub(super) struct ScriptDigests(Mutex<KnownScripts>);

#[derive(Default)]
struct KnownScripts {
    /// Comparing a text is much faster than hashing it again. A script is hashed when its digest is first sent.
    scripts: Vec<(Box<[u8]>, Option<Digest>)>,
    /// `None` until a probe has been answered.
    is_supported: Option<bool>,
}

impl ScriptDigests {
    /// Chooses the form for a connection that has sent these scripts, and adds this one to them.
    pub(super) fn choose(&self, text: &[u8], sent: &mut Vec<ScriptNumber>) -> ScriptForm {
        let mut known = locked(&self.0);
        if known.is_supported == Some(false) {
            return ScriptForm::Text;
        }
        let Some(number) = known.number_of(text) else { return ScriptForm::Text };
        if !sent.contains(&number) {
            sent.push(number);
            ScriptForm::Text
        } else if known.is_supported.is_none() {
            ScriptForm::TextAndProbe
        } else {
            ScriptForm::Digest(*known.scripts[number].1.get_or_insert_with(|| digest_of(text)))
        }
    }

    /// Notes the reply to a probe. Without one, the server may have closed the connection because of it.
    pub(super) fn note_probe(&self, reply: Option<&Value>) {
        self.set_supported(matches!(reply, Some(Value::ServerError(error)) if error.code() == "NOSCRIPT"));
    }

    /// Whether this reply refuses a digest, because the server has lost the script or the user the permission. Nothing has
    /// run then. The loss of the permission is remembered.
    pub(super) fn note_refusal(&self, reply: &Value) -> bool {
        let Value::ServerError(error) = reply else { return false };
        let is_denied = denies_evalsha(error);
        if is_denied {
            self.set_supported(false);
        }
        is_denied || error.code() == "NOSCRIPT"
    }

    fn set_supported(&self, is_supported: bool) {
        let before = locked(&self.0).is_supported.replace(is_supported);
        if !is_supported && before != Some(false) {
            log::debug!("the server does not accept EVALSHA, so scripts are sent in full");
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

/// Calls a digest that no script has. Proxies need the key to choose a server.
pub(super) fn probe(key: &str) -> Cmd {
    cmd("EVALSHA").arg("0".repeat(40)).arg(1).arg(key).take()
}

fn digest_of(text: &[u8]) -> Digest {
    let digits: String = Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect();
    std::array::from_fn(|at| digits.as_bytes()[at])
}

/// An error within a script has neither of these forms.
fn denies_evalsha(error: &ServerError) -> bool {
    (error.code() == "NOPERM" || is_unknown_command(error))
        && error.details().is_some_and(|text| text.to_lowercase().contains("evalsha"))
}
