//! Commands that are sent together, and their bytes on the wire. No I/O.

use std::borrow::Cow;
use std::ops::Range;

use redis::{Arg, Cmd};

use super::digests::Digest;
use super::size_limit::LOWEST_LIMIT;
use super::wait::Wait;
use crate::redis::connect::identify::ServerQuestion;
use crate::redis::endpoint::cluster::slot;
use crate::redis::identity::ClaimedAges;

/// Lets a node that is receiving a slot execute the next command.
const ASKING: &[u8] = b"*1\r\n$6\r\nASKING\r\n";

/// The last argument of a command, until the claim about its server replaces it.
const NO_CLAIM: &[u8] = b"$0\r\n\r\n";

/// Commands that are sent together. In a cluster, all their keys are in one slot.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(in crate::redis) key: Box<str>,
    bytes: Vec<u8>,
    commands: Vec<CommandSpan>,
    is_ordered: bool,
    pub(in crate::redis) is_discarded_if_abandoned: bool,
    pub(in crate::redis) packed_depth: Option<usize>,
    /// `None` unless a command has a claim.
    pub(in crate::redis) claimed_ages: Option<ClaimedAges>,
    pub(in crate::redis) question: ServerQuestion,
    #[cfg_attr(not(feature = "runner"), allow(dead_code, reason = "only the task queue merges requests"))]
    item: Option<Item>,
}

/// The last argument of a script, which another request's call can take along.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "runner"), allow(dead_code, reason = "only the task queue merges requests"))]
struct Item {
    kind: Box<str>,
    /// How many words its command has.
    words: usize,
    /// Where it begins in the request's bytes.
    start: usize,
}

/// Where a command is in the bytes of its request.
#[derive(Clone, Debug)]
struct CommandSpan {
    whole: Range<usize>,
    script: Option<ScriptSpan>,
    has_claim: bool,
}

/// The part of an `EVAL` that a digest replaces.
#[derive(Clone, Debug)]
struct ScriptSpan {
    /// Where the command's name begins.
    name: usize,
    text: Range<usize>,
}

/// What one round trip sends of a request.
#[derive(Clone, Copy)]
pub(in crate::redis) struct Pipeline<'a> {
    pub(in crate::redis) request: &'a Request,
    /// The positions of the commands that are still to be executed.
    pub(in crate::redis) pending: &'a [usize],
    pub(in crate::redis) wait: Option<Wait<'a>>,
}

/// A pipeline as it is sent over one connection.
pub(in crate::redis) struct PackedPipeline<'a> {
    pub(in crate::redis) bytes: Cow<'a, [u8]>,
    /// Where each pending command begins.
    pub(in crate::redis) starts: Vec<usize>,
}

impl Request {
    /// A request without commands yet. They will use this key, and others of its slot.
    pub(crate) fn about(key: &str) -> Self {
        Self {
            key: key.into(),
            bytes: Vec::new(),
            commands: Vec::new(),
            is_ordered: true,
            is_discarded_if_abandoned: false,
            packed_depth: None,
            claimed_ages: None,
            question: ServerQuestion::Nothing,
            item: None,
        }
    }

    /// A single command that uses this key.
    pub(crate) fn one(key: &str, command: &Cmd) -> Self {
        let mut request = Self::about(key);
        request.add(command);
        request
    }

    /// The commands of several requests, and the positions of those that are pending. Each request keeps its own order.
    ///
    /// There is at least one, and they must agree on [packing](Self::pack_lists_at).
    #[cfg(feature = "runner")]
    pub(in crate::redis) fn join<'a>(pipelines: impl Iterator<Item = Pipeline<'a>>) -> (Self, Vec<usize>) {
        let mut pipelines = pipelines.peekable();
        let first = pipelines.peek().expect("there is a request to join").request;
        let mut joined = Self { packed_depth: first.packed_depth, ..Self::about(&first.key).in_any_order() };
        let mut all_pending = Vec::new();
        for Pipeline { request, pending, .. } in pipelines {
            all_pending.extend(pending.iter().map(|position| joined.len() + position));
            debug_assert!(request.packed_depth == first.packed_depth && !request.is_discarded_if_abandoned);
            let offset = joined.bytes.len();
            let shift = |range: &Range<usize>| range.start + offset..range.end + offset;
            for (position, CommandSpan { whole, script, .. }) in request.commands.iter().enumerate() {
                let script = script.as_ref().filter(|_| request.script(position).is_some());
                let script =
                    script.map(|script| ScriptSpan { name: script.name + offset, text: shift(&script.text) });
                joined.commands.push(CommandSpan { whole: shift(whole), script, has_claim: false });
            }
            joined.bytes.extend_from_slice(&request.bytes);
        }
        (joined, all_pending)
    }

    /// A single script, whose last argument is an *item*. The script must accept further ones, and reply with a list that has
    /// a value for each. Of requests with the same key and `kind`, any call must do for all their items.
    #[cfg(feature = "runner")]
    pub(crate) fn with_item(key: &str, script: &Cmd, kind: &str) -> Self {
        let mut request = Self::one(key, script);
        if let Some(Arg::Simple(item)) = script.args_iter().last() {
            let start = request.size() - item.len() - format!("${}\r\n\r\n", item.len()).len();
            request.item = Some(Item { kind: kind.into(), words: script.args_iter().len(), start });
        }
        request
    }

    /// The first request's call with the [items](Self::with_item) of all. `None` unless there are several, and it does for all.
    #[cfg(feature = "runner")]
    pub(crate) fn merge(requests: &[&Self]) -> Option<Self> {
        let (first, others) = requests.split_first().filter(|(_, others)| !others.is_empty())?;
        let Item { kind, words, .. } = first.item.as_ref()?;
        let ScriptSpan { name, text } = first.commands[0].script.as_ref()?;

        let mut bytes = format!("*{}\r\n", words + others.len()).into_bytes();
        let shift = bytes.len() - name;
        bytes.extend_from_slice(&first.bytes[*name..]);
        for other in others {
            let item = other.item.as_ref().filter(|item| item.kind == *kind && other.key == first.key)?;
            bytes.extend_from_slice(&other.bytes[item.start..]);
        }
        let script = ScriptSpan { name: name + shift, text: text.start + shift..text.end + shift };
        let command = CommandSpan { whole: 0..bytes.len(), script: Some(script), has_claim: false };
        Some(Self { bytes, commands: vec![command], ..Self::about(&first.key) })
    }

    /// Whether its replies need no [packing](Self::pack_lists_at).
    #[cfg(feature = "runner")]
    pub(crate) fn has_plain_replies(&self) -> bool {
        self.packed_depth.is_none()
    }

    /// How many bytes it has, with its scripts in full.
    #[cfg(feature = "runner")]
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Says that the order of the commands does not matter, so that all scripts can be sent as digests. Otherwise only the
    /// last command can, because a refused digest is repeated after the commands that followed it.
    pub(crate) fn in_any_order(self) -> Self {
        Self { is_ordered: false, ..self }
    }

    /// Keeps the system from delivering the request after its call has failed or the process has ended. What has already left
    /// this machine may still arrive.
    pub(crate) fn discard_if_abandoned(self) -> Self {
        Self { is_discarded_if_abandoned: true, ..self }
    }

    /// Adds these commands.
    pub(crate) fn with(mut self, commands: impl IntoIterator<Item = impl std::borrow::Borrow<Cmd>>) -> Self {
        commands.into_iter().for_each(|command| self.add(command.borrow()));
        self
    }

    pub(crate) fn add(&mut self, command: &Cmd) {
        let start = self.bytes.len();
        command.write_packed_command(&mut self.bytes);
        let whole = start..self.bytes.len();
        // For a larger command, the copy would cost more than the digest saves.
        let script = ScriptSpan::of(command, start).filter(|_| whole.len() <= LOWEST_LIMIT);
        self.commands.push(CommandSpan { whole, script, has_claim: false });
    }

    /// Adds a command whose last argument is a [claim](crate::redis::ServerClaim) about the server that gets it. That is
    /// filled in for each socket, so a reconnect or a redirect cannot send it to another server.
    pub(crate) fn add_with_claim(&mut self, command: &mut Cmd, ages: ClaimedAges) {
        self.add(command.arg(""));
        self.commands.last_mut().expect("it was just added").has_claim = true;
        self.claimed_ages = Some(ages);
    }

    /// Also asks the server this, after the commands.
    pub(crate) fn then_asking(self, question: ServerQuestion) -> Self {
        Self { question, ..self }
    }

    /// Asks for each list that is inside this many others as one string, which saves an allocation for each of its parts.
    /// That string has all strings in the list, each after its length as a native `usize`. A map counts as a list of pairs.
    #[cfg(feature = "runner")]
    pub(crate) fn pack_lists_at(self, depth: usize) -> Self {
        Self { packed_depth: Some(depth), ..self }
    }

    #[cfg(feature = "runner")]
    pub(crate) fn key(&self) -> &str {
        &self.key
    }

    pub(crate) fn slot(&self) -> u16 {
        slot(self.key.as_bytes())
    }

    /// How many commands it has.
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    /// The positions of all its commands.
    pub(in crate::redis) fn positions(&self) -> Vec<usize> {
        (0..self.len()).collect()
    }

    pub(in crate::redis) fn command(&self, position: usize) -> &[u8] {
        &self.bytes[self.commands[position].whole.clone()]
    }

    /// The text of this command's script, if a digest may replace it.
    fn script(&self, position: usize) -> Option<&[u8]> {
        let script = self.commands[position].script.as_ref()?;
        (!self.is_ordered || position + 1 == self.len()).then(|| &self.bytes[script.text.clone()])
    }

    fn write_command(&self, position: usize, digest: Option<Digest>, bytes: &mut Vec<u8>) {
        let CommandSpan { whole, script, .. } = &self.commands[position];
        let Some((script, digest)) = script.as_ref().zip(digest) else {
            return bytes.extend_from_slice(self.command(position));
        };
        bytes.extend_from_slice(&self.bytes[whole.start..script.name]);
        bytes.extend_from_slice(b"$7\r\nEVALSHA\r\n$40\r\n");
        bytes.extend_from_slice(&digest);
        bytes.extend_from_slice(&self.bytes[script.text.end..whole.end]);
    }
}

impl ScriptSpan {
    /// `None` unless the command, whose bytes begin at `start`, is an `EVAL`.
    fn of(command: &Cmd, start: usize) -> Option<Self> {
        let mut words = command.args_iter();
        let count = words.len();
        let (Arg::Simple(b"EVAL"), Arg::Simple(text)) = (words.next()?, words.next()?) else { return None };
        let name = start + format!("*{count}\r\n").len();
        let from = name + format!("$4\r\nEVAL\r\n${}\r\n", text.len()).len();
        Some(Self { name, text: from..from + text.len() })
    }
}

impl<'a> Pipeline<'a> {
    /// `shorten` may return a digest for a script. With `is_asking`, `ASKING` comes before each command.
    /// `questions` come between the commands and the wait.
    pub(in crate::redis) fn pack(
        self,
        is_asking: bool,
        claim: Option<&str>,
        questions: &[Cmd],
        mut shorten: impl FnMut(&[u8]) -> Option<Digest>,
    ) -> PackedPipeline<'a> {
        let Self { request, pending, wait } = self;
        let digests = Vec::from_iter(pending.iter().map(|position| shorten(request.script(*position)?)));
        let has_additions = is_asking || wait.is_some() || claim.is_some() || !questions.is_empty();
        if pending.len() == request.len() && !has_additions && digests.iter().all(Option::is_none) {
            let starts = request.commands.iter().map(|command| command.whole.start).collect();
            return PackedPipeline { bytes: Cow::Borrowed(&request.bytes), starts };
        }
        let mut bytes = Vec::new();
        let mut starts = Vec::new();
        let claim = claim.map(|text| format!("${}\r\n{text}\r\n", text.len()));
        for (position, digest) in pending.iter().zip(digests) {
            starts.push(bytes.len());
            if is_asking {
                bytes.extend_from_slice(ASKING);
            }
            request.write_command(*position, digest, &mut bytes);
            if let Some(claim) = claim.as_ref().filter(|_| request.commands[*position].has_claim) {
                bytes.truncate(bytes.len() - NO_CLAIM.len());
                bytes.extend_from_slice(claim.as_bytes());
            }
        }
        for command in questions {
            command.write_packed_command(&mut bytes);
        }
        for command in wait.into_iter().flat_map(Wait::commands) {
            command.write_packed_command(&mut bytes);
        }
        PackedPipeline { bytes: bytes.into(), starts }
    }
}
