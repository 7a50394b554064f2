//! Reads the text of `INFO`. Rented servers leave out different fields, so each is optional by itself. No I/O.

use std::str::FromStr;

/// The fields of one or more sections, with their values.
#[derive(Debug)]
pub(crate) struct Info<'a>(Vec<(&'a str, &'a str)>);

/// One line of the server's list of followers: a replica, a backup or a migration tool.
#[derive(Clone, Copy, Debug)]
pub(in crate::redis) struct Follower<'a>(&'a str);

impl<'a> Info<'a> {
    pub(crate) fn parse(text: &'a str) -> Self {
        Self(text.lines().filter_map(|line| line.split_once(':')).collect())
    }

    pub(crate) fn text(&self, field: &str) -> Option<&'a str> {
        self.0.iter().find(|(name, _)| *name == field).map(|(_, value)| *value)
    }

    pub(crate) fn number<T: FromStr>(&self, field: &str) -> Option<T> {
        self.text(field)?.parse().ok()
    }

    /// The policy by which the server deletes keys when its memory is full. `None` if it deletes none, or does not say.
    pub(crate) fn eviction_policy(&self) -> Option<&'a str> {
        let has_limit = self.text("maxmemory") != Some("0");
        self.text("maxmemory_policy").filter(|policy| has_limit && *policy != "noeviction")
    }

    /// Whether the text has the section `commandstats`. That lists only the commands that were called.
    pub(in crate::redis) fn counts_commands(&self) -> bool {
        self.0.iter().any(|(name, _)| name.starts_with("cmdstat_"))
    }

    /// A figure such as `calls`, for a command in lower case. `None` if it was never called.
    pub(in crate::redis) fn of_command(&self, command: &str, figure: &str) -> Option<u64> {
        let (_, figures) = self.0.iter().find(|(name, _)| name.strip_prefix("cmdstat_") == Some(command))?;
        item(figures, figure)?.parse().ok()
    }

    pub(in crate::redis) fn followers(&self) -> impl Iterator<Item = Follower<'a>> {
        let is_follower =
            |name: &str| name.strip_prefix("slave").is_some_and(|number| number.parse::<u32>().is_ok());
        self.0.iter().filter(move |(name, _)| is_follower(name)).map(|(_, follower)| Follower(follower))
    }
}

impl Follower<'_> {
    pub(in crate::redis) fn number(self, name: &str) -> Option<u64> {
        item(self.0, name)?.parse().ok()
    }

    /// Whether it has acknowledged anything lately. A frozen one stays online, but its lag grows each second.
    pub(in crate::redis) fn is_answering(self) -> bool {
        item(self.0, "state") == Some("online") && self.number("lag").is_none_or(|seconds| seconds < 3)
    }

    /// Whether it could be promoted. Tools announce no port.
    pub(in crate::redis) fn is_replica(self) -> bool {
        self.number("port") != Some(0)
    }

    /// Redis Enterprise lists such a follower, whether or not the database has a replica.
    pub(in crate::redis) fn is_placeholder(self) -> bool {
        item(self.0, "ip") == Some("0.0.0.0") && !self.is_replica()
    }
}

/// Whether this policy evicts only keys that have an expiry. An unfamiliar one, such as Dragonfly's, may evict any.
pub(crate) fn evicts_only_expiring_keys(policy: &str) -> bool {
    policy.starts_with("volatile")
}

/// A value in a list such as `ip=::1,port=6379`.
fn item<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',').find_map(|item| item.strip_prefix(name)?.strip_prefix('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_is_found_only_by_its_whole_name() {
        let info = Info::parse(
            "role:master\r\nmaxmemory_policy:eviction\r\nused_maxmemory:1\r\nmaxmemory:2\r\nlast:x",
        );
        assert_eq!(info.text("role"), Some("master"));
        assert_eq!(info.number("maxmemory"), Some(2));
        assert_eq!(info.text("last"), Some("x"));
        assert_eq!(info.text("policy"), None);
    }

    #[test]
    fn only_a_server_that_says_so_evicts_nothing() {
        for (text, expected) in [
            ("maxmemory:1\nmaxmemory_policy:noeviction", None),
            ("maxmemory:0\nmaxmemory_policy:allkeys-lru", None),
            ("maxmemory:1\nmaxmemory_policy:eviction", Some("eviction")),
            ("maxmemory_policy:volatile-lru", Some("volatile-lru")),
        ] {
            assert_eq!(Info::parse(text).eviction_policy(), expected, "{text}");
        }
    }
}
