//! What the error replies of servers mean: by their code, and by their text if the code says nothing.

use std::borrow::Cow;

use redis::ServerError;

#[cfg(feature = "runner")]
use super::error::{CallError, Outcome};
use super::error::{ErrorClass, TOO_LARGE};
use super::error_code::{ErrorCode, without_names};
use crate::base::escape_glob;

/// How many characters of a server's text are kept. Its own errors are shorter than 600.
const MAX_TEXT: usize = 1000;

/// Phrases that mean something if the code is only ERR, in lower case. A script that lacks a right never has the code
/// NOPERM.
const CLASS_BY_PHRASE: &[(&str, ErrorClass)] = &[
    ("max number of clients", ErrorClass::Transient),
    ("can't run this command", ErrorClass::Permanent),
    ("acl failure in script", ErrorClass::Permanent),
    ("no permissions", ErrorClass::Permanent),
    ("can't access at least one of the keys", ErrorClass::Permanent),
    ("invalid username-password", ErrorClass::Permanent),
    ("invalid password", ErrorClass::Permanent),
    ("without any password configured", ErrorClass::Permanent),
    ("no password is set", ErrorClass::Permanent),
    ("unknown command", ErrorClass::Permanent),
    ("unknown redis command", ErrorClass::Permanent),
    ("db index is out of range", ErrorClass::Permanent),
    ("select is not allowed in cluster mode", ErrorClass::Permanent),
    ("error compiling script", ErrorClass::Permanent),
];

/// What a user needs, for servers that name a missing right badly or not at all: a phrase of the server's text in lower
/// case, and what to add to it.
pub(crate) type Rights = [(&'static str, &'static str)];

/// What a layer above uses Redis for.
#[derive(Debug)]
pub(crate) struct Usage {
    /// The longest reply that it accepts, in bytes.
    pub(crate) longest_reply: usize,
    /// What its user needs on the server, for errors about a missing right.
    pub(crate) rights: &'static Rights,
}

impl Usage {
    /// Like [`classify`]. If the user has chosen a prefix, the advice on keys and channels names that.
    pub(super) fn classify(&self, error: &ServerError, key_prefix: Option<&str>) -> (ErrorClass, String) {
        let Some(pattern) = key_prefix.map(acl_pattern) else { return classify(error, self.rights) };
        let keys = format!("the user needs the keys ~{pattern}");
        let channels = format!("the user needs the channels &{pattern}");
        let rights = self.rights.iter().map(|&(phrase, advice)| match phrase {
            " key" => (phrase, &*keys),
            "channel" => (phrase, &*channels),
            _ => (phrase, advice),
        });
        classify(error, &Vec::from_iter(rights))
    }

    /// The meaning of an error reply that is a part of a script's reply.
    #[cfg(feature = "runner")]
    pub(crate) fn refused(&self, error: &ServerError) -> CallError {
        let (class, text) = classify(error, self.rights);
        CallError::new(Outcome::Refused, class, format!("the server refused it: {text}"))
            .with_code(ErrorCode::of(error))
    }
}

/// The ACL pattern for all that begins with this prefix. An ACL cannot contain white space, so `?` stands for it.
pub(crate) fn acl_pattern(prefix: &str) -> String {
    escape_glob(prefix).replace(|character: char| character == ' ' || character.is_ascii_control(), "?") + "*"
}

/// Whether trying again can help, and the error's text as it may be shown.
pub(super) fn classify(error: &ServerError, rights: &[(&str, &str)]) -> (ErrorClass, String) {
    let code = ErrorCode::of(error);
    if code == ErrorCode::TooLarge {
        return (ErrorClass::Permanent, TOO_LARGE.to_owned());
    }
    let details = error.details().unwrap_or_default();
    let lower = wording(error);
    let by_phrase =
        || CLASS_BY_PHRASE.iter().find(|(phrase, _)| lower.contains(phrase)).map(|(_, class)| *class);
    let class = class_of(code).or_else(by_phrase).unwrap_or(ErrorClass::Transient);

    let mut text = shown(error.code(), details);
    let lacks_right =
        code.is_denial() || ["can't ", "acl failure"].iter().any(|phrase| lower.contains(phrase));
    if let Some((_, needed)) = rights.iter().find(|(phrase, _)| lacks_right && lower.contains(phrase)) {
        text.push_str(&format!(" ({needed})"));
    }
    if code == ErrorCode::OutOfMemory {
        text.push_str(" (Redis is full; raise maxmemory or free memory)");
    }
    if code == ErrorCode::CrossSlot {
        text.push_str(" (this server is sharded; use RedisStore::cluster or a redis-cluster:// URL)");
    }
    (class, text)
}

/// The server's own words in an error, in lower case.
pub(super) fn wording(error: &ServerError) -> String {
    without_names(error.details().unwrap_or_default()).to_lowercase()
}

/// `None` if only the text can tell.
fn class_of(code: ErrorCode) -> Option<ErrorClass> {
    use ErrorCode::*;

    match code {
        ReadOnly | MasterDown | Moved | Ask => Some(ErrorClass::WrongNode),
        Loading | Busy | TryAgain | ClusterDown | OutOfMemory | NoReplicas | Misconf | Unkillable => {
            Some(ErrorClass::Transient)
        }
        NoGroup | BusyGroup | Unblocked | IdTooSmall | Undated => Some(ErrorClass::Transient),
        NoAuth | WrongPass | NoPermission | NoKeyPermission | WrongType | CrossSlot | NoProto | Invalid
        | TooLarge => Some(ErrorClass::Permanent),
        DeniedInScript | NoSuchKey | UnknownCommand | Unsupported | Upstream | Generic | Other => None,
    }
}

/// The text of an error. Servers repeat the arguments of an unknown command, which may be a password: they are left out.
fn shown(code: &str, details: &str) -> String {
    if code == "NOAUTH" {
        return "NOAUTH the server needs a password; put it into the URL, as in redis://:PASSWORD@HOST"
            .to_owned();
    }
    let details = details.split(", with args beginning with").next().unwrap_or_default();
    let text = if details.is_empty() { code.to_owned() } else { format!("{code} {details}") };
    shortened(&text).into_owned()
}

/// A text from a server, cut after [`MAX_TEXT`] characters: hundreds of them may wait for a slow listener.
pub(crate) fn shortened(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(MAX_TEXT) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}

/// Whether this reply to a handshake refuses the user or the password.
pub(super) fn is_login_refused(error: &ServerError) -> bool {
    let details = wording(error);
    matches!(error.code(), "NOAUTH" | "WRONGPASS" | "NOPERM")
        || ["invalid username-password", "invalid password"].iter().any(|phrase| details.contains(phrase))
}

/// Whether the server does not know the command, or not these arguments of it.
pub(super) fn is_unknown_command(error: &ServerError) -> bool {
    let details = wording(error);
    match error.code() {
        "NOPROTO" => true,
        "ERR" => ["unknown command", "unsupported command", "syntax error"]
            .iter()
            .any(|start| details.starts_with(start)),
        // Older versions of Envoy send no code.
        "unsupported" => details.starts_with("command"),
        _ => false,
    }
}

/// Whether this reply to HELLO objects to the command, its options or RESP3, rather than to the client.
pub(super) fn is_hello_unsupported(error: &ServerError) -> bool {
    const WORDS: [&str; 6] = ["hello", "option", "setname", "resp3", "protocol version", "supported"];
    let details = wording(error);
    is_unknown_command(error)
        || error.code() == "ERR"
            && !is_login_refused(error)
            && WORDS.iter().any(|word| details.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use redis::Value;

    use ErrorClass::{Permanent, Transient, WrongNode};

    const RIGHTS: &Rights = &[
        ("can't run this command", "the scripts need hmget"),
        ("channel", "the user needs the channels &taskrunner:leader:*"),
        (" key", "the user needs the keys ~{taskrunner:leader:*"),
    ];

    fn error(text: &str) -> ServerError {
        match redis::parse_redis_value(format!("-{text}\r\n").as_bytes()) {
            Ok(Value::ServerError(error)) => error,
            other => panic!("{text:?} is no error reply: {other:?}"),
        }
    }

    /// As taken from Redis 6.2.14, 7.0.15 and 8.2.3 and Valkey 8.1.8 and 9.1.2; those of a cluster and the
    /// last two are not.
    const TEXTS: &[(&str, ErrorClass)] = &[
        // 6.2, inside a script: under pcall, and raised.
        ("@user_script: 7: -READONLY You can't write against a read only replica.", WrongNode),
        (
            "ERR Error running script (call to f_1f8f4cfba6f3375f8c4ec02b9de4361a5dea5c64): @user_script:1: @user_script: 1: -READONLY You can't write against a read only replica.",
            WrongNode,
        ),
        ("@user_script: 7: -NOREPLICAS Not enough good replicas to write.", Transient),
        (
            "@user_script: 7: -MISCONF Redis is configured to save RDB snapshots, but it is currently not able to persist on disk. Commands that may modify the data set are disabled, because this instance is configured to report errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for details about the RDB error.",
            Transient,
        ),
        ("@user_script: 1: -OOM command not allowed when used memory > 'maxmemory'.", Transient),
        (
            "ERR Error running script (call to f_1f8f4cfba6f3375f8c4ec02b9de4361a5dea5c64): @user_script:1: @user_script: 1: -OOM command not allowed when used memory > 'maxmemory'.",
            Transient,
        ),
        (
            "ERR Error running script (call to f_146ac13e76984fae6ac3f109dc125acecf7f1518): @user_script:11: WRONGTYPE Operation against a key holding the wrong kind of value",
            Permanent,
        ),
        ("@user_script: 7: The user executing the script can't run this command or subcommand", Permanent),
        (
            "ERR Error running script (call to f_146ac13e76984fae6ac3f109dc125acecf7f1518): @user_script:41: @user_script: 41: The user executing the script can't run this command or subcommand",
            Permanent,
        ),
        (
            "ERR Error running script (call to f_694a5fe1ddb97a4c6a1bf299d9537c7d3d0f84e7): @user_script:1: Script killed by user with SCRIPT KILL...",
            Transient,
        ),
        ("NOPERM this user has no permissions to access one of the keys used as arguments", Permanent),
        ("NOPERM this user has no permissions to run the 'eval' command or its subcommand", Permanent),
        ("ERR unknown command `HDEL`, with args beginning with: `BAR`, ", Permanent),
        // 7.0 and later.
        ("READONLY You can't write against a read only replica.", WrongNode),
        (
            "READONLY You can't write against a read only replica. script: 1f8f4cfba6f3375f8c4ec02b9de4361a5dea5c64, on @user_script:1.",
            WrongNode,
        ),
        ("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.", WrongNode),
        ("MOVED 3999 127.0.0.1:6381", WrongNode),
        ("ASK 3999 127.0.0.1:6381", WrongNode),
        ("NOREPLICAS Not enough good replicas to write.", Transient),
        (
            "MISCONF Valkey is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands that may modify the data set are disabled, because this instance is configured to report errors during writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Valkey logs for details about the RDB error.",
            Transient,
        ),
        ("OOM command not allowed when used memory > 'maxmemory'. script: on @user_script:1.", Transient),
        ("LOADING Redis is loading the dataset in memory", Transient),
        ("LOADING Valkey is loading the dataset in memory", Transient),
        ("BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.", Transient),
        ("CLUSTERDOWN The cluster is down", Transient),
        ("TRYAGAIN Multiple keys request during rehashing of slot", Transient),
        ("ERR max number of clients reached", Transient),
        ("ERR Script killed by user with SCRIPT KILL. script: on @user_script:1.", Transient),
        ("WRONGTYPE Operation against a key holding the wrong kind of value", Permanent),
        (
            "WRONGTYPE Operation against a key holding the wrong kind of value script: on @user_script:11.",
            Permanent,
        ),
        ("ERR The user executing the script can't run this command or subcommand", Permanent),
        (
            "ERR The user executing the script can't run this command or subcommand script: 146ac13e76984fae6ac3f109dc125acecf7f1518, on @user_script:41.",
            Permanent,
        ),
        ("ERR ACL failure in script: User nohdel has no permissions to run the 'hdel' command", Permanent),
        (
            "ERR ACL failure in script: User noset has no permissions to run the 'set' command script: on @user_script:41.",
            Permanent,
        ),
        ("NOPERM No permissions to access a key", Permanent),
        ("NOPERM User noeval has no permissions to run the 'eval' command", Permanent),
        ("NOAUTH Authentication required.", Permanent),
        (
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
            Permanent,
        ),
        ("WRONGPASS invalid username-password pair or user is disabled.", Permanent),
        (
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
            Permanent,
        ),
        ("ERR Protocol error: invalid bulk length", Permanent),
        ("ERR DB index is out of range", Permanent),
        ("ERR SELECT is not allowed in cluster mode", Permanent),
        ("ERR unknown command 'FOO', with args beginning with: 'BAR' ", Permanent),
        ("ERR Unknown Redis command called from script script: 1f8f4cf, on @user_script:1.", Permanent),
        ("ERR Error compiling script (new function): user_script:1: '=' expected near '1'", Permanent),
        ("CROSSSLOT Keys in request don't hash to the same slot", Permanent),
        ("INVALID field token of {taskrunner:leader:X}:term is not a number below 2^53 - 1", Permanent),
        ("ERR something that no version says", Transient),
        ("WHATEVER new code", Transient),
    ];

    #[test]
    fn every_text_of_every_version_has_its_class() {
        for (text, class) in TEXTS {
            assert_eq!(classify(&error(text), RIGHTS).0, *class, "{text}");
        }
    }

    #[test]
    fn a_right_that_the_server_does_not_name_is_named() {
        for (text, _) in TEXTS {
            let shown = classify(&error(text), RIGHTS).1;
            let lacks = [
                ("can't run this command", "hmget"),
                ("access a key", "~{taskrunner:leader:*"),
                ("of the keys", "~{taskrunner:leader:*"),
                ("access a channel", "&taskrunner:leader:*"),
            ];
            for (phrase, right) in lacks {
                assert_eq!(text.contains(phrase), shown.contains(right) && text.contains(phrase), "{shown}");
            }
            let is_right = lacks.iter().any(|(phrase, _)| text.contains(phrase));
            assert!(is_right || !shown.contains("needs the") && !shown.contains("scripts need"), "{shown}");
        }
    }

    #[test]
    fn a_missing_password_is_explained() {
        for (text, _) in TEXTS {
            let shown = classify(&error(text), RIGHTS).1;
            assert_eq!(shown.contains("redis://:PASSWORD@HOST"), text.starts_with("NOAUTH"), "{shown}");
        }
    }

    #[test]
    fn a_name_leads_to_no_advice() {
        for text in [
            "NOPERM User keycloak has no permissions to run the 'eval' command",
            "ERR ACL failure in script: User channels has no permissions to run the 'set' command",
            "NOGROUP No such key 'shop:queue' or consumer group 'can't wait'",
        ] {
            assert_eq!(classify(&error(text), RIGHTS).1, text);
        }
    }

    #[test]
    fn the_arguments_of_an_unknown_command_are_not_repeated() {
        for text in [
            "ERR unknown command `AUTH`, with args beginning with: `hunter2`, ",
            "ERR unknown command 'AUTH', with args beginning with: 'user' 'hunter2' ",
        ] {
            let shown = classify(&error(text), RIGHTS).1;
            assert!(shown.contains("AUTH") && !shown.contains("hunter2"), "{shown}");
        }
    }

    #[test]
    fn a_text_that_nobody_reads_to_its_end_is_cut() {
        let long = "ü".repeat(20_000);
        for text in [format!("ERR {long}"), long.clone(), format!("WRONGTYPE {long}")] {
            let shown = classify(&error(&text), RIGHTS).1;
            assert!(text.starts_with(shown.strip_suffix('…').expect("it is cut")), "{shown}");
            assert!(shown.len() < 4 * MAX_TEXT, "{} bytes", shown.len());
        }
        let whole = "x".repeat(MAX_TEXT);
        assert_eq!(shortened(&whole), whole);
    }

    #[test]
    fn an_old_server_is_told_from_one_that_refuses() {
        for (text, unknown) in [
            ("ERR unknown command `HELLO`, with args beginning with: `3`, ", true),
            ("ERR unknown command 'HELLO', with args beginning with: '3' ", true),
            ("ERR unknown command 'HELLO'", true),
            ("NOPROTO unsupported protocol version", true),
            ("ERR Syntax error in HELLO option 'SETNAME'", true),
            ("WRONGPASS invalid username-password pair or user is disabled.", false),
            ("LOADING Redis is loading the dataset in memory", false),
            ("ERR max number of clients reached", false),
        ] {
            assert_eq!(is_unknown_command(&error(text)), unknown, "{text}");
        }
    }
}
