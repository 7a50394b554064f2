//! The Lua scripts of the task queue, and the commands that run them.

use redis::{Cmd, ToRedisArgs};

use crate::base::random;
use crate::runner::model::Entry;

/// The most values that a script passes to one command. Lua's stack has room for 8000.
const MAX_UNPACKED: usize = 4000;

/// An assembled script.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Script(pub(crate) &'static str);

/// The script at this path within the store, without `.lua`.
macro_rules! script {
    ($path:literal) => {
        $crate::runner::store::Script($crate::lua::lua!("runner/store/", $path, ".lua"))
    };
}
pub(crate) use script;

/// What a script that includes `fence.lua` checks first, so that a former leader cannot write. `token` is the fencing token
/// of the caller's term.
#[derive(Clone, Copy)]
pub(super) enum FenceCheck<'a> {
    /// That the key `lease` has this leader's `id`, and the hash `term` has its token.
    Lease { lease: &'a str, term: &'a str, id: &'a str, token: &'a str },
    /// That this key has no higher token.
    Token { key: &'a str, token: &'a str },
    /// Nothing, so any instance may run the script.
    None,
    /// Nothing, but it deletes this unused key: after a script's first write, a server that is out of memory lets it
    /// finish.
    OnlyWrite { key: &'a str },
}

impl Script {
    /// The command that runs a script which includes `fence.lua`. Arguments can be added to it.
    pub(super) fn eval_behind(self, fence: FenceCheck<'_>, keys: &[&str]) -> Cmd {
        // The fence always takes two keys and three arguments: the kind of check, the leader's id and its token. A check that
        // needs fewer repeats a key, and leaves arguments empty.
        let (fence_keys, arguments) = match fence {
            FenceCheck::Lease { lease, term, id, token } => ([lease, term], ["lease", id, token]),
            FenceCheck::Token { key, token } => ([key; 2], ["token", "", token]),
            FenceCheck::None => ([keys[0]; 2], ["none", "", ""]),
            FenceCheck::OnlyWrite { key } => ([key; 2], ["write", "", ""]),
        };
        self.eval_with(&[&fence_keys, keys].concat(), &arguments)
    }

    /// The command that runs the script on these keys. Arguments can be added to it.
    pub(super) fn eval(self, keys: &[&str]) -> Cmd {
        // With room for the usual arguments, since growing would copy the script again.
        let mut eval = Cmd::with_capacity(keys.len() + 16, self.0.len() + 2048);
        eval.arg("EVAL").arg(self.0).arg(keys.len()).arg(keys);
        eval
    }

    /// The command that runs the script on these keys with these arguments.
    pub(super) fn eval_with(self, keys: &[&str], arguments: &[impl ToRedisArgs]) -> Cmd {
        let mut eval = self.eval(keys);
        eval.arg(arguments);
        eval
    }
}

/// The random number from which `append.lua` makes ids.
pub(crate) fn id_seed() -> u32 {
    random()
}

/// Whether a script can copy all fields of this entry.
pub(crate) fn fits_script(entry: &Entry) -> bool {
    2 * entry.fields.len() <= MAX_UNPACKED
}
