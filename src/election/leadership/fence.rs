//! Runs the user's Redis commands only while a term is current.

use std::time::Duration;

use redis::{Arg, Cmd, ConnectionLike, FromRedisValue, Pipeline, RedisResult, Value};

use super::{Leadership, LeaseLookup};
use crate::base::{Instant, log};
use crate::election::model::{Error, InstanceId};
use crate::lua::lua;

const SCRIPT: &str = lua!("election/store/redis/scripts/fenced_write.lua");

/// Lua's stack holds about 8,000 values. A longer command would fail after the ones before it had run.
const MOST_ARGUMENTS: usize = 7000;

/// As the time that the lease must have left, this turns the script's check for an outdated server off.
const ANY_TIME_LEFT: Duration = Duration::ZERO;

/// Runs Redis commands on your own connection, atomically and only while a term is current.
///
/// [The guide](crate::guide::fenced_writes) has an example and compares the two kinds of fence.
///
/// Besides your own commands, the connection's user needs `+eval +get +hmget` and the election's keys for `by_lease`, or
/// `+eval +get +set` and the fence key for `by_key`. With `+pttl` and `+hdel`, `by_lease` recognizes an old primary or a
/// replica sooner. Without `+pttl`, an old primary accepts its writes until that server's copy of the lease expires.
#[derive(Clone, Debug)]
pub struct Fence {
    leadership: Leadership,
    /// The key with the highest token. Without one, the lease decides.
    key: Option<String>,
}

impl Fence {
    /// A fence for data in the lease's database, and in a cluster also in its slot.
    ///
    /// No command runs unless this instance holds the lease, with this term's token.
    ///
    /// A term from [`Leadership::for_test`] or a [`MemoryStore`](crate::election::MemoryStore) has no lease in Redis. Its fence
    /// checks the term in this process, and then sends the commands as a plain pipeline, so the two are not atomic; see
    /// [Testing](crate::guide::testing#fenced-writes).
    ///
    /// # Examples
    ///
    /// A unit test with a mock connection:
    ///
    /// ```
    /// use redis::{ConnectionLike, RedisResult, Value};
    /// use taskrunner::election::{Fence, Leadership, WorkResult};
    ///
    /// fn save(leadership: &Leadership, connection: &mut dyn ConnectionLike, cursor: u64) -> WorkResult {
    ///     Fence::by_lease(leadership).exec(connection, &["cursor"], redis::pipe().set("cursor", cursor))?;
    ///     Ok(())
    /// }
    ///
    /// /// Records what is sent, and answers OK.
    /// struct Mock(Vec<u8>);
    ///
    /// impl ConnectionLike for Mock {
    ///     fn req_packed_commands(&mut self, sent: &[u8], _: usize, count: usize) -> RedisResult<Vec<Value>> {
    ///         self.0.extend(sent);
    ///         Ok(vec![Value::Okay; count])
    ///     }
    ///     fn req_packed_command(&mut self, sent: &[u8]) -> RedisResult<Value> {
    ///         self.0.extend(sent);
    ///         Ok(Value::Okay)
    ///     }
    ///     fn get_db(&self) -> i64 { 0 }
    ///     fn check_connection(&mut self) -> bool { true }
    ///     fn is_open(&self) -> bool { true }
    /// }
    ///
    /// let (leadership, mut mock) = (Leadership::for_test(1), Mock(Vec::new()));
    /// save(&leadership, &mut mock, 7).unwrap();
    /// leadership.step_down();
    /// save(&leadership, &mut mock, 8).unwrap_err();
    /// assert_eq!(mock.0, redis::pipe().set("cursor", 7).get_packed_pipeline());
    /// ```
    #[must_use]
    pub fn by_lease(leadership: &Leadership) -> Self {
        Self { leadership: leadership.unowned(), key: None }
    }

    /// A fence for data on any server. `key` stores the highest token that has passed.
    ///
    /// No command runs after a later term has used the same key. The key must be in the data's slot, and must belong to
    /// one group or shard alone.
    ///
    /// A larger token in the key has the same effect as in [`Leadership::check_token`]: the term ends, and the group's next term
    /// gets a larger token still. A number above 9 × 10<sup>15</sup> only ends the term.
    #[must_use]
    pub fn by_key(leadership: &Leadership, key: impl Into<String>) -> Self {
        Self { leadership: leadership.unowned(), key: Some(key.into()) }
    }

    /// Checks the fence and runs the commands in one script. Returns their replies as [`Pipeline::query`] does.
    ///
    /// `keys` lists the keys that the commands use, as for any Redis script. The call normally takes one round trip,
    /// and only the connection's own timeouts limit it. If the server lacks the lease, the call also asks the elector,
    /// which takes at most 6 s.
    ///
    /// Leader work, guarded code and awaited callbacks can still write while they hold the lease, so that they can save a last
    /// checkpoint. A loop must therefore call [`Leadership::check`] or [`Leadership::sleep`] to notice a handover.
    ///
    /// # Errors
    ///
    /// - [`NotLeading`](crate::election::ErrorKind::NotLeading) if the term is over or the fence rejects it. No command has
    ///   run, and an instance that still considered itself the leader steps down.
    /// - [`Transient`](crate::election::ErrorKind::Transient) if the connection failed, or the server is unavailable or is not
    ///   the primary [after a failover](crate::guide::fenced_writes#after-a-failover). The term goes on, so reconnect.
    ///   The commands may have run.
    /// - [`Permanent`](crate::election::ErrorKind::Permanent) if a command is invalid, or the replies do not convert to `T`. The
    ///   first command that fails ends the script, and Redis does not undo the ones before it. Also if the key of `by_key` holds
    ///   no token. No command has run then, and the term goes on.
    ///
    /// An error of the `redis` crate is available as the [`source`](std::error::Error::source).
    pub fn query<T: FromRedisValue>(
        &self,
        connection: &mut dyn ConnectionLike,
        keys: &[&str],
        commands: &Pipeline,
    ) -> Result<T, Error> {
        // During a handover the term is invalid, but its job may still save a last checkpoint.
        if self.leadership.remaining_unnoticed().is_zero() && !self.leadership.is_handing_over() {
            return Err(self.leadership.not_leading());
        }
        let words = split_into_words(commands)?;

        let group_in_redis = self.leadership.group().filter(|group| !group.is_in_memory());
        let reply = if let Some(key) = &self.key {
            // The token in that key decides, so the lease's remaining time does not matter.
            let call = self.script_call("key", &[key], ANY_TIME_LEFT, keys, &words);
            let reply = call.query(connection).map_err(Error::fenced_write)?;
            if let Value::BulkString(digits) = &reply {
                // The script has checked the digits, so only an overflow fails here.
                let highest = String::from_utf8_lossy(digits).parse().unwrap_or(u64::MAX);
                return Err(self.leadership.yield_to_fence(&format!("{key:?}"), highest));
            }
            reply
        } else if let Some(group) = group_in_redis {
            // The script checks that the lease still belongs to this term.
            self.run_by_lease(|remaining| {
                let call = self.script_call("lease", &[group.lease(), group.term()], remaining, keys, &words);
                call.query(connection).map_err(Error::fenced_write)
            })?
        } else {
            // Redis has no lease to check, as with a `MemoryStore`. Only this process has checked the term.
            return self.run_without_script(connection, commands);
        };
        self.handle_reply(reply, commands)
    }

    /// Like [`query`](Self::query), but discards the replies.
    ///
    /// # Errors
    ///
    /// The same as [`query`](Self::query).
    pub fn exec(
        &self,
        connection: &mut dyn ConnectionLike,
        keys: &[&str],
        commands: &Pipeline,
    ) -> Result<(), Error> {
        self.query(connection, keys, commands)
    }

    /// Builds the call of `fenced_write.lua`. `mode` is `lease` or `key`, for the kind of fence, and `fence_keys` are the
    /// keys that it checks. In mode `lease`, the server's copy of the lease must have `lease_remaining` left.
    fn script_call(
        &self,
        mode: &str,
        fence_keys: &[&str],
        lease_remaining: Duration,
        data_keys: &[&str],
        commands: &[Vec<&[u8]>],
    ) -> Cmd {
        let mut call = redis::cmd("EVAL");
        call.arg(SCRIPT).arg(fence_keys.len() + data_keys.len()).arg(fence_keys).arg(data_keys);
        let id = self.leadership.instance_id().map_or("", InstanceId::as_str);
        call.arg(mode).arg(id).arg(self.leadership.token()).arg(lease_remaining.as_millis());
        // The arguments are one flat list, so each command begins with its length.
        for words in commands {
            call.arg(words.len()).arg(words);
        }
        call
    }

    /// Turns the script's reply into what the pipeline itself would have returned. If the script has rejected the term,
    /// steps down and fails.
    ///
    /// `reply` is either nil or an array with one reply for each command.
    fn handle_reply<T: FromRedisValue>(&self, reply: Value, commands: &Pipeline) -> Result<T, Error> {
        match reply {
            // A later term has begun.
            Value::Nil => Err(self.step_down_after_rejection()),
            Value::Array(replies) if !commands.is_empty() => {
                // A transaction expects all replies within that of EXEC.
                let replies = if commands.is_transaction() { vec![Value::Array(replies)] } else { replies };
                // This sends nothing. It lets the pipeline drop the replies that the user has asked to ignore.
                commands.query(&mut Replay(replies)).map_err(Error::fenced_write)
            }
            // The pipeline is empty. The `redis` crate refuses to query it, so convert the empty array directly.
            reply => T::from_redis_value(reply).map_err(|error| Error::fenced_write(error.into())),
        }
    }

    /// Runs the script for a `by_lease` fence. Fails if the server's copy of the lease is missing or outdated. A
    /// missing lease can also make this instance step down: see `handle_missing_lease`.
    ///
    /// `run` sends the script. Its argument is the time that the lease must have left. A server whose copy has less may
    /// have missed a renewal, as an old primary does. The script then runs no command, and replies with an integer: the
    /// milliseconds that the copy has left.
    fn run_by_lease(&self, mut run: impl FnMut(Duration) -> Result<Value, Error>) -> Result<Value, Error> {
        let sent_at = Instant::now();
        let expected = self.leadership.lease_remaining();
        let mut reply = run(expected)?;
        if let Value::Int(left_ms) = reply {
            let left_when_sent = Duration::from_millis(left_ms.unsigned_abs()) + sent_at.elapsed();
            if left_when_sent >= expected {
                // The time in flight explains the shortfall, so repeat the call without the check.
                reply = run(ANY_TIME_LEFT)?;
            }
        }

        match reply {
            // The script replies with a status, such as `NO_GROUP`, if the server lacks the lease.
            Value::SimpleString(status) => Err(self.handle_missing_lease(&status)),
            Value::Int(_) => Err(Error::fenced_on_old_primary()),
            reply => Ok(reply),
        }
    }

    /// Returns the error for a server that lacks this term's lease. `status` is the script's reply.
    ///
    /// If the elector's own store still has the lease, the user's connection leads to the wrong server, and the term goes
    /// on. Otherwise this instance steps down.
    fn handle_missing_lease(&self, status: &str) -> Error {
        match self.leadership.look_up_lease() {
            LeaseLookup::Held if status == "NO_GROUP" => Error::fenced_elsewhere(),
            LeaseLookup::Held => Error::fenced_on_old_primary(),
            LeaseLookup::Lost | LeaseLookup::NoAnswer => self.step_down_after_rejection(),
        }
    }

    /// Sends the commands as a plain pipeline, which a mock connection can answer. This is for a term whose lease is
    /// not in Redis. If that lease is lost, steps down and fails instead.
    fn run_without_script<T: FromRedisValue>(
        &self,
        connection: &mut dyn ConnectionLike,
        commands: &Pipeline,
    ) -> Result<T, Error> {
        // `NoAnswer` passes, because a term that was made for a test has no store to ask.
        if self.leadership.look_up_lease() == LeaseLookup::Lost {
            return Err(self.step_down_after_rejection());
        }
        // The `redis` crate refuses an empty pipeline, but a fence accepts one.
        if commands.is_empty() {
            return T::from_redis_value(Value::Array(Vec::new()))
                .map_err(|error| Error::fenced_write(error.into()));
        }
        commands.query(connection).map_err(Error::fenced_write)
    }

    /// Steps down, and returns the error for a write that the fence has rejected.
    ///
    /// Leader work that returns this error does not count as failed. So without the step-down, this instance could go on
    /// leading with no work running.
    fn step_down_after_rejection(&self) -> Error {
        let token = self.leadership.token();
        let cause =
            "the server does not have its lease, which has expired, was deleted or was lost in a failover";
        if self.leadership.is_valid() {
            self.leadership.step_down();
            log::warn!("stepping down because a fenced write with token {token} was rejected: {cause}");
        }
        self.leadership.note_may_know_end();
        Error::fence_rejected(token, cause)
    }
}

/// Splits each command into its *words*: its name and its arguments. Fails if the script could not run a command.
fn split_into_words(commands: &Pipeline) -> Result<Vec<Vec<&[u8]>>, Error> {
    let mut split_commands = Vec::new();
    for command in commands.cmd_iter() {
        let length = command.args_iter().len();
        if !(1..=MOST_ARGUMENTS).contains(&length) {
            return Err(Error::options(format!(
                "a fenced command has {length} arguments, but must have from 1 to {MOST_ARGUMENTS}"
            )));
        }
        let words = command.args_iter().map(|argument| match argument {
            Arg::Simple(word) => Ok(word),
            _ => Err(Error::options("a fenced command cannot use cursor_arg; pass the cursor with arg")),
        });
        split_commands.push(words.collect::<Result<_, _>>()?);
    }
    Ok(split_commands)
}

/// Hands the script's replies to the pipeline, which alone knows which of them the user has asked to ignore.
struct Replay(Vec<Value>);

/// A pipeline only needs `req_packed_commands`. The other methods are there because the trait requires them.
impl ConnectionLike for Replay {
    fn req_packed_commands(&mut self, _: &[u8], _: usize, _: usize) -> RedisResult<Vec<Value>> {
        Ok(std::mem::take(&mut self.0))
    }

    fn req_packed_command(&mut self, _: &[u8]) -> RedisResult<Value> {
        Ok(self.0.pop().unwrap_or(Value::Nil))
    }

    fn get_db(&self) -> i64 {
        0
    }

    fn check_connection(&mut self) -> bool {
        true
    }

    fn is_open(&self) -> bool {
        true
    }
}
