//! What an error reply says, whether a command has caused it directly or inside a script.

use redis::ServerError;

/// The code of an error reply. Where a server's code is too coarse, the text refines it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    Ask,
    Busy,
    BusyGroup,
    ClusterDown,
    CrossSlot,
    /// Our scripts answer this to data or settings that somebody has to repair.
    Invalid,
    Loading,
    MasterDown,
    Misconf,
    Moved,
    NoAuth,
    NoGroup,
    /// `NOPERM` for a command or a channel.
    NoPermission,
    /// `NOPERM` for a key.
    NoKeyPermission,
    NoProto,
    NoReplicas,
    OutOfMemory,
    ReadOnly,
    TryAgain,
    Unblocked,
    Unkillable,
    WrongPass,
    WrongType,

    /// The ACL has refused a command inside a script, which never has the code `NOPERM`.
    DeniedInScript,
    /// `XADD` got an id that is not above the stream's last.
    IdTooSmall,
    /// A command that needs its key did not find it.
    NoSuchKey,
    /// The command is beyond the server's size limits.
    TooLarge,
    /// A script needs the ages that its [claim](super::ServerClaim) lacks.
    Undated,
    UnknownCommand,
    /// A proxy such as Envoy does not pass this command on. A script may still be able to call it.
    Unsupported,
    /// A proxy such as Envoy cannot reach its server at the moment.
    Upstream,
    /// Any other `ERR`.
    Generic,
    /// A code that is not listed here.
    Other,
}

/// What identifies an error that has no code of its own.
const PHRASES: &[(&str, ErrorCode)] = &[
    ("can't run this command", ErrorCode::DeniedInScript),
    ("ACL failure", ErrorCode::DeniedInScript),
    ("equal or smaller", ErrorCode::IdTooSmall),
    ("no such key", ErrorCode::NoSuchKey),
    ("unknown command", ErrorCode::UnknownCommand),
    ("unsupported command", ErrorCode::Unsupported),
    // "upstream failure" and "no upstream host".
    ("upstream", ErrorCode::Upstream),
];

impl ErrorCode {
    pub(super) fn of(error: &ServerError) -> Self {
        if error.details() == Some("Protocol error: invalid bulk length") {
            return Self::TooLarge;
        }
        Self::parse(error.code(), error.details().unwrap_or_default())
    }

    /// Reads a reply's first word and the rest of it.
    ///
    /// A script can move the real code into the text. Redis 6.2 then starts with `ERR` or `@user_script:`, and may write
    /// `-CODE`. Later versions put `ERR` before an error that a script has caught and raised again.
    pub(crate) fn parse(first_word: &str, details: &str) -> Self {
        let details = without_names(details);
        let may_be_wrapped = first_word == "ERR" || first_word.starts_with('@');
        let named = match may_be_wrapped {
            true => details.split_whitespace().find_map(|word| Self::named(word.trim_start_matches('-'))),
            false => Self::named(first_word),
        };
        let text = format!("{first_word} {details}");
        let by_phrase = || PHRASES.iter().find(|(phrase, _)| text.contains(phrase)).map(|(_, code)| *code);

        match named.or_else(by_phrase) {
            Some(Self::NoPermission) if details.contains(" key") => Self::NoKeyPermission,
            Some(code) => code,
            None if first_word == "ERR" => Self::Generic,
            None => Self::Other,
        }
    }

    fn named(word: &str) -> Option<Self> {
        Some(match word {
            "ASK" => Self::Ask,
            "BUSY" => Self::Busy,
            "BUSYGROUP" => Self::BusyGroup,
            "CLUSTERDOWN" => Self::ClusterDown,
            "CROSSSLOT" => Self::CrossSlot,
            "INVALID" => Self::Invalid,
            "LOADING" => Self::Loading,
            "MASTERDOWN" => Self::MasterDown,
            "MISCONF" => Self::Misconf,
            "MOVED" => Self::Moved,
            "NOAUTH" => Self::NoAuth,
            "NOGROUP" => Self::NoGroup,
            "NOPERM" => Self::NoPermission,
            "NOPROTO" => Self::NoProto,
            "NOREPLICAS" => Self::NoReplicas,
            "OOM" => Self::OutOfMemory,
            "READONLY" => Self::ReadOnly,
            "TRYAGAIN" => Self::TryAgain,
            "UNBLOCKED" => Self::Unblocked,
            "UNKILLABLE" => Self::Unkillable,
            "WRONGPASS" => Self::WrongPass,
            "WRONGTYPE" => Self::WrongType,
            _ => return None,
        })
    }

    /// Whether the ACL has refused a call, or a command in its script.
    pub(crate) fn is_denial(self) -> bool {
        matches!(self, Self::NoPermission | Self::NoKeyPermission | Self::DeniedInScript)
    }
}

/// Whether an error names its place in a script, which the server has therefore begun to run. Redis 6.2 puts the place
/// first if the script returns an error that it has caught.
pub(super) fn is_within_script(error: &ServerError) -> bool {
    let details = without_names(error.details().unwrap_or_default());
    [error.code(), &details].iter().any(|text| text.contains("@user_script"))
}

/// Whether a script may have written before this error. A replica refuses the first write, so READONLY proves that it has not.
pub(super) fn may_follow_a_write(error: &ServerError) -> bool {
    is_within_script(error) && ErrorCode::of(error) != ErrorCode::ReadOnly
}

/// An error's text without the names that it repeats: of a user, keys, groups, channels and arguments. Only the name of a
/// command stays. Anybody can choose the others, so phrases must be searched for in this text alone.
pub(super) fn without_names(details: &str) -> String {
    let mut text = details.split(", with args beginning with").next().unwrap_or_default().to_owned();

    // A user's name has no spaces.
    if let Some(end) = text.find(" has no permissions")
        && let Some((before, _)) = text[..end].rsplit_once(' ')
        && before.ends_with("User")
    {
        text.replace_range(before.len()..end, "");
    }

    // Servers do not escape the quotes within a name, so this drops everything up to the last one.
    if let Some(start) = text.find(" '")
        && let Some(end) = text.rfind('\'')
        && !["run the", "command"].iter().any(|words| text[..start].ends_with(words))
    {
        text.replace_range(start..=end, "");
    }
    text
}

#[cfg(test)]
mod tests {
    use redis::Value;

    use super::*;
    use crate::redis::{CallError, ErrorClass, Outcome};

    fn code_of(text: &str) -> ErrorCode {
        match redis::parse_redis_value(format!("-{text}\r\n").as_bytes()) {
            Ok(Value::ServerError(error)) => ErrorCode::of(&error),
            other => panic!("{text:?} is no error reply: {other:?}"),
        }
    }

    #[test]
    fn every_version_gives_the_same_code_directly_and_through_a_script() {
        let lines = include_str!("tests/error_replies.txt").lines();
        let replies = Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with('#')));
        assert!(replies.len() > 50);
        for line in replies {
            let (code, text) = line.split_once(' ').expect("a code and a reply");
            assert_eq!(format!("{:?}", code_of(text.trim_start())), code, "{text}");
        }
    }

    #[test]
    fn a_name_that_looks_like_a_code_is_none() {
        for (text, code) in [
            ("NOGROUP No such key 'ZOOM calls' or consumer group 'WRONGTYPE'", ErrorCode::NoGroup),
            ("NOPERM User OOM has no permissions to run the 'eval' command", ErrorCode::NoPermission),
            ("ERR unknown command 'x', with args beginning with: 'NOPERM' ", ErrorCode::UnknownCommand),
            ("ERR unknown command 'x', with args beginning with: 'an OOM b' ", ErrorCode::UnknownCommand),
            ("NOPERM User keycloak has no permissions to run the 'eval' command", ErrorCode::NoPermission),
            ("NOPERM User u has no permissions to access the 'a key' channel", ErrorCode::NoPermission),
            ("NOPERM User 'u has no permissions to access the 'it's' key", ErrorCode::NoKeyPermission),
            (
                "ERR ACL failure in script: User READONLY has no permissions to run the 'hset' command",
                ErrorCode::DeniedInScript,
            ),
        ] {
            assert_eq!(code_of(text), code, "{text}");
        }
    }

    #[test]
    fn an_error_that_explains_another_has_its_code() {
        let error = |message| CallError::new(Outcome::Refused, ErrorClass::Permanent, message);
        assert_eq!(error("WRONGTYPE").code(), None);
        let explained = error("advice").with_source(error("refused").with_code(ErrorCode::WrongType));
        assert_eq!(explained.code(), Some(ErrorCode::WrongType));
    }
}
