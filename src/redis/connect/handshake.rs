//! The first commands on a new connection: log in, choose the database, and make sure that the server is the right one.

use std::io;

use redis::{Cmd, ServerError, Value, cmd};

use crate::base::log;
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::server::{Address, Credentials, Server};
use crate::redis::error::{CallError, ErrorClass, Outcome, failed, is_closed_by_peer};
use crate::redis::error_code::ErrorCode;
use crate::redis::info::Info;
use crate::redis::server_error::{
    Rights, classify, is_hello_unsupported, is_login_refused, is_unknown_command, shortened,
};
use crate::redis::wire::stream::Stream;

/// What the server shows for our connections in `CLIENT LIST`.
const CLIENT_NAME: &str = "taskrunner";

/// A new connection.
pub(in crate::redis) struct Handshake<'a> {
    pub(in crate::redis) stream: Stream,
    pub(in crate::redis) deadline: &'a Deadline,
    pub(in crate::redis) server: &'a Server,
    /// What a Sentinel gets if it asks for a password and has none of its own.
    pub(in crate::redis) servers_login: Option<&'a Credentials>,
    /// Whether the server has to be a node of a cluster.
    pub(in crate::redis) is_cluster: bool,
    /// Whether it is a cluster's only seed, and so may be a sharded proxy that calls itself standalone. Among several
    /// nodes, a standalone server would have a lease of its own.
    pub(in crate::redis) may_be_proxy: bool,
    pub(in crate::redis) rights: &'static Rights,
    /// Whether it was logged that a server does not say if it is a primary, or is taken for a proxy.
    pub(in crate::redis) role_warning: &'a log::WarningFlag,
}

impl Handshake<'_> {
    /// Makes the connection ready for commands, in one round trip if the server knows HELLO. Only then does it also
    /// return the replies to the `questions`.
    pub(in crate::redis) fn log_in(mut self, questions: &[Cmd]) -> Result<(Stream, Vec<Value>), CallError> {
        let database = self.server.database;
        let select = (database != 0).then(|| cmd("SELECT").arg(database).take());
        let commands = [&[self.hello()], select.as_slice(), questions].concat();
        let mut replies = self.exchange(&commands)?;
        let answers = replies.split_off(replies.len() - questions.len());
        let mut replies = replies.into_iter();
        let role = match replies.next().unwrap_or_default() {
            Value::ServerError(error) if self.may_work_without_hello(&error) => {
                return Ok((self.log_in_without_hello(select)?, Vec::new()));
            }
            Value::ServerError(error) => return Err(self.refused("HELLO", &error)),
            reply => {
                self.check_mode(field(&reply, "mode"))?;
                field(&reply, "role").map(str::to_owned)
            }
        };
        self.expect_ok("SELECT", replies)?;
        match role {
            // A replica says itself which node has the slot.
            _ if self.is_cluster => {}
            Some(role) => self.expect_primary(&role)?,
            None => {
                let role = self.exchange(&[cmd("ROLE")])?;
                self.check_role(role.into_iter().next())?;
            }
        }
        Ok((self.stream, answers))
    }

    /// Makes sure that this is the process that the Sentinels mean. A server that does not tell its id is used all the same.
    pub(in crate::redis) fn expect_run_id(mut self, expected: &str) -> Result<Stream, CallError> {
        let info = match self.exchange(&[cmd("INFO").arg("server").take()])?.pop().unwrap_or_default() {
            Value::ServerError(error) if !is_unavailable(&error) => return Err(self.refused("INFO", &error)),
            reply => redis::from_redis_value::<String>(reply).unwrap_or_default(),
        };
        if Info::parse(&info).text("run_id").is_some_and(|id| id != expected) {
            let what = "has just restarted, or is not the server that the Sentinels see at this address";
            return Err(self.error(ErrorClass::Transient, what));
        }
        Ok(self.stream)
    }

    fn may_work_without_hello(&self, error: &ServerError) -> bool {
        // A proxy that checks the password itself may accept nothing before AUTH.
        let has_ignored_password = error.code() == "NOAUTH" && self.server.credentials.is_some();
        has_ignored_password || is_hello_unsupported(error)
    }

    /// Logs in to an old server or a proxy.
    fn log_in_without_hello(mut self, select: Option<Cmd>) -> Result<Stream, CallError> {
        let auth = self.auth();
        let auths = auth.iter().len();
        let selects = select.iter().len();
        let commands: Vec<_> = auth.into_iter().chain(select).chain([cmd("ROLE")]).collect();
        let mut replies = self.exchange(&commands)?.into_iter();
        self.expect_ok("AUTH", replies.by_ref().take(auths))?;
        self.expect_ok("SELECT", replies.by_ref().take(selects))?;
        if !self.is_cluster {
            self.check_role(replies.next())?;
        }
        Ok(self.stream)
    }

    fn hello(&self) -> Cmd {
        let mut hello = cmd("HELLO");
        hello.arg(3);
        if let Some(Credentials { user, password, .. }) = &self.server.credentials {
            hello.arg("AUTH").arg(user.as_deref().unwrap_or("default")).arg(password);
        }
        hello.arg("SETNAME").arg(CLIENT_NAME).take()
    }

    /// The command that logs in without HELLO, if there is a password.
    pub(in crate::redis) fn auth(&self) -> Option<Cmd> {
        self.server.credentials.as_ref().map(Credentials::auth)
    }

    /// Sends the commands in one write, and reads a reply to each.
    pub(in crate::redis) fn exchange(&mut self, commands: &[Cmd]) -> Result<Vec<Value>, CallError> {
        let mut bytes = Vec::new();
        for command in commands {
            command.write_packed_command(&mut bytes);
        }
        let sent = self.stream.send(&bytes, self.deadline);
        // Also if not all was sent: a server that refuses our certificate says so and closes the connection.
        let mut replies = Vec::new();
        let received = commands.iter().try_for_each(|_| -> io::Result<()> {
            replies.push(self.stream.receive(self.deadline)?);
            Ok(())
        });
        let error = match (sent, received) {
            (_, Ok(())) => return Ok(replies),
            (Err((_, error)), Err(reply)) if reply.kind() == io::ErrorKind::UnexpectedEof => error,
            (_, Err(error)) => error,
        };
        let is_cut = is_closed_by_peer(&error);
        // A full server sends one error and closes the connection, however many commands it got.
        if is_cut
            && let Some(Value::ServerError(refusal)) = replies.first()
            && !self.may_work_without_hello(refusal)
        {
            let error = self.error(ErrorClass::Transient, "closed the connection during the handshake");
            return Err(error.with_source(self.refused("the connection", refusal)));
        }

        let error =
            failed(Outcome::NotSent, "the handshake with", &self.server.address, error, self.deadline);
        if is_cut && !self.server.tls && matches!(self.server.address, Address::Tcp { .. }) {
            let what = "closed the connection during the handshake; it may be a proxy that has no server just now or does not \
                support our commands, or a port that expects TLS and needs rediss://";
            return Err(self.error(error.class(), what).with_source(error));
        }
        Err(error)
    }

    /// Takes the reply to ROLE. If the user may not ask for it, the server is used all the same.
    fn check_role(&self, reply: Option<Value>) -> Result<(), CallError> {
        let reply = match reply {
            Some(Value::ServerError(error)) => {
                let refused = self.refused("ROLE", &error);
                if !is_unavailable(&error) {
                    return Err(refused);
                }
                if self.role_warning.is_first() {
                    log::warn!("{refused}; whether this server is a primary is unknown");
                }
                return Ok(());
            }
            Some(Value::Array(items)) => items,
            _ => Vec::new(),
        };
        // Envoy lists the reply of each server behind it, and sends writes to the primaries.
        let roles = match &reply[..] {
            [role @ Value::BulkString(_), ..] => Vec::from_iter(text(role)),
            replies => replies.iter().filter_map(|reply| text(reply.as_sequence()?.first()?)).collect(),
        };
        let verdict = roles.into_iter().map(|role| self.expect_primary(role)).reduce(Result::or);
        verdict.unwrap_or_else(|| Err(self.error(ErrorClass::Transient, "gave an unexpected reply to ROLE")))
    }

    /// Makes sure that the server is what the user's settings say, if it tells its mode.
    fn check_mode(&self, mode: Option<&str>) -> Result<(), CallError> {
        let what = match (mode, self.is_cluster) {
            (Some("sentinel"), _) => return Err(self.is_sentinel()),
            (Some("cluster"), false) => {
                "is a Redis Cluster node; use RedisStore::cluster or a redis-cluster:// URL"
            }
            (Some("standalone"), true) if !self.may_be_proxy => {
                "is not a Redis Cluster node; use RedisStore::open and a redis:// URL"
            }
            (Some("standalone"), true) if self.role_warning.is_first() => {
                log::warn!(
                    "{} is not a Redis Cluster node, so it is treated as a sharded proxy; every process of a group must \
                     use redis-cluster:// for it, or all must use redis:// if it is a single server",
                    self.server.address,
                );
                return Ok(());
            }
            _ => return Ok(()),
        };
        Err(self.error(ErrorClass::Permanent, what))
    }

    fn expect_primary(&self, role: &str) -> Result<(), CallError> {
        match role {
            "master" | "primary" => Ok(()),
            "sentinel" => Err(self.is_sentinel()),
            role => {
                let what = format!("is a {}, which takes no writes; connect to its primary", shortened(role));
                Err(self.error(ErrorClass::WrongNode, &what))
            }
        }
    }

    pub(in crate::redis) fn expect_ok(
        &self,
        command: &str,
        replies: impl Iterator<Item = Value>,
    ) -> Result<(), CallError> {
        for reply in replies {
            match reply {
                Value::Okay => {}
                Value::ServerError(error) => return Err(self.refused(command, &error)),
                _ => {
                    let what = format!("gave an unexpected reply to {command}");
                    return Err(self.error(ErrorClass::Transient, &what));
                }
            }
        }
        Ok(())
    }

    pub(in crate::redis) fn refused(&self, command: &str, error: &ServerError) -> CallError {
        let (class, mut text) = classify(error, self.rights);
        let login = self.server.credentials.as_ref().or(self.servers_login);
        let code = ErrorCode::of(error);
        if code == ErrorCode::NoAuth && login.is_some() {
            text = "NOAUTH the server has not accepted the user and password".to_owned();
        }
        if code == ErrorCode::WrongPass && login.is_some_and(Credentials::is_user_only) {
            text.push_str(" (the login has a user but no password; a password needs a colon before it, as in redis://:PASSWORD@HOST)");
        }
        self.error(class, &format!("refused {command}: {text}"))
            .with_code(code)
            .with_login_refused(is_login_refused(error))
    }

    fn is_sentinel(&self) -> CallError {
        self.error(
            ErrorClass::Permanent,
            "is a Sentinel, which stores no data; use RedisStore::sentinel or a redis-sentinel:// URL",
        )
    }

    pub(in crate::redis) fn error(&self, class: ErrorClass, what: &str) -> CallError {
        CallError::new(Outcome::NotSent, class, format!("{} {what}", self.server.address))
    }
}

/// Whether the server lacks the command, or the user may not call it.
fn is_unavailable(error: &ServerError) -> bool {
    matches!(error.code(), "NOPERM" | "ERR") || is_unknown_command(error)
}

/// A field of a reply like HELLO's: a map, or a flat array in RESP2.
pub(in crate::redis) fn field<'a>(reply: &'a Value, name: &str) -> Option<&'a str> {
    match reply {
        Value::Map(pairs) => {
            pairs.iter().find(|(key, _)| text(key) == Some(name)).and_then(|(_, value)| text(value))
        }
        Value::Array(items) => {
            let [_, value] = items.as_chunks().0.iter().find(|[key, _]| text(key) == Some(name))?;
            text(value)
        }
        _ => None,
    }
}

/// The text of a string.
pub(in crate::redis) fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        Value::SimpleString(text) => Some(text),
        _ => None,
    }
}
