//! Masks the secrets in an error or in a command's output, before that text is stored.

use std::cmp::Reverse;
use std::env;
use std::ops::Range;
use std::sync::LazyLock;

pub(crate) const MASK: &str = "***";

/// A shorter value, such as `true`, also occurs in ordinary text. So it is masked only after its name.
const SHORTEST_VALUE: usize = 6;
/// A URL's user of this length, without a password, is taken for an access token.
const SHORTEST_TOKEN: usize = 20;
/// Bounds the searches in a text that is full of assignments.
const MAX_LEARNED_VALUES: usize = 64;

/// The values of this process's secret variables. They are read once, since tasks can fail in thousands.
static INHERITED: LazyLock<Vec<String>> = LazyLock::new(|| {
    let variables = env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    variables.filter(|(name, value)| is_secret(name, value)).map(|(_, value)| value).collect()
});

/// The text without the passwords of URLs, and without the values of variables whose names say that they are secret.
///
/// Those are the variables of this process, the further `variables`, and any that the text itself assigns, as a shell's trace
/// does. Call it before shortening the text, since half a secret is not recognized.
pub(crate) fn without_secrets(text: &str, variables: &[(&str, &str)]) -> String {
    let given = variables.iter().filter(|(name, value)| is_secret(name, value)).map(|(_, value)| *value);
    let known = INHERITED.iter().map(String::as_str).chain(given).flat_map(str::lines);

    let assignments = secret_assignments(text);
    let learned = assignments.iter().rev().take(MAX_LEARNED_VALUES).map(|it| &text[it.value.clone()]);
    let values = known.chain(learned).map(str::trim).filter(|value| value.len() >= SHORTEST_VALUE);

    let mut secrets = url_passwords(text);
    secrets.extend(assignments.iter().map(|it| it.value.start..it.masked_until));
    for value in values {
        secrets.extend(text.match_indices(value).map(|(at, _)| at..at + value.len()));
    }
    masked(text, secrets)
}

/// A secret `NAME=VALUE` in a text.
struct Assignment {
    value: Range<usize>,
    /// Beyond the value if its end is uncertain.
    masked_until: usize,
}

fn is_secret(name: &str, value: &str) -> bool {
    const ENDINGS: [&str; 9] = [
        "PASSWORD",
        "PASSWD",
        "PASSPHRASE",
        "SSHPASS",
        "SECRET",
        "SECRETKEY",
        "APIKEY",
        "ACCESSKEY",
        "PRIVATEKEY",
    ];
    let upper = name.to_ascii_uppercase();
    let last_word = upper.rsplit(['_', '-']).next().unwrap_or_default();
    let joined = upper.replace(['_', '-'], "");
    match last_word {
        // These say where a secret is, or which one is meant.
        "FILE" | "PATH" | "DIR" | "ID" | "NAME" => false,
        // A test's summary has `PASS=12`.
        "PASS" => name != "PASS" || value.trim_end_matches([',', ';']).parse::<u16>().is_err(),
        "PWD" => upper != "PWD" || !value.starts_with('/'),
        // A number is a fencing token.
        _ if last_word.ends_with("TOKEN") => value.parse::<u64>().is_err(),
        // In lower case, it is usually the key of a row or a cache.
        _ if name.ends_with("_KEY") => true,
        _ => {
            ENDINGS.iter().any(|ending| joined.ends_with(ending))
                || upper.split(['_', '-']).any(|word| matches!(word, "PASSWORD" | "SECRET"))
        }
    }
}

fn secret_assignments(text: &str) -> Vec<Assignment> {
    let mut found = Vec::<Assignment>::new();
    for line in text.lines() {
        let offset = text.substr_range(line).map_or(0, |range| range.start);
        for (at, _) in line.match_indices('=') {
            if found.last().is_some_and(|last| offset + at < last.value.end) {
                continue;
            }
            let before =
                line[..at].trim_end_matches(|it: char| it.is_ascii_alphanumeric() || "_-".contains(it));
            let (name, rest) = (&line[before.len()..at], &line[at + 1..]);
            if !is_secret(name, "") {
                continue;
            }

            let value = value_at_start(rest, before.ends_with(['?', '&']));
            if value.is_empty() || !is_secret(name, &rest[value.clone()]) {
                continue;
            }
            // In its trace, dash does not quote a value that has spaces.
            let is_open_ended = line.starts_with('+') && value.start == 0;
            let start = offset + at + 1;
            found.push(Assignment {
                value: start + value.start..start + value.end,
                masked_until: start + if is_open_ended { rest.len() } else { value.end },
            });
        }
    }
    found
}

/// Where the value is that this part of a line begins with, without its quotes.
fn value_at_start(text: &str, is_in_query: bool) -> Range<usize> {
    let Some(quote) = text.chars().next().filter(|first| ['\'', '"'].contains(first)) else {
        let end = text.find(|it: char| it.is_whitespace() || is_in_query && it == '&');
        return 0..end.unwrap_or(text.len());
    };
    // A quote in mid-word is part of the value, as in 'it'\''s'.
    let is_closing = |at: &usize| {
        !text[..*at].ends_with('\\')
            && !text[at + 1..].starts_with(|it: char| it.is_alphanumeric() || it == '\\')
    };
    1..text.match_indices(quote).skip(1).map(|(at, _)| at).find(is_closing).unwrap_or(text.len())
}

fn url_passwords(text: &str) -> Vec<Range<usize>> {
    let secrets = text.split("://").skip(1).flat_map(|rest| [token_in(rest), password_in(rest)]).flatten();
    secrets.filter_map(|secret| text.substr_range(secret).map(Range::from)).collect()
}

/// Takes what follows a URL's scheme, and returns its user if that is an access token.
fn token_in(rest: &str) -> Option<&str> {
    let login = rest.split(|it: char| it.is_whitespace() || "/?\"".contains(it)).next()?.rsplit_once('@')?.0;
    let user = login.strip_suffix(":x-oauth-basic").unwrap_or(login);
    (user.len() >= SHORTEST_TOKEN && !user.contains([':', '@'])).then_some(user)
}

/// Takes what follows a URL's scheme. The password may lack its percent-encoding, which is often the cause of the error.
fn password_in(rest: &str) -> Option<&str> {
    let (user, rest) = rest.split(char::is_whitespace).next()?.split_once(':')?;
    let is_port = rest.split_once(['/', '?', '"', '\'']).is_some_and(|(port, _)| port.parse::<u16>().is_ok());
    if user.contains(['/', '[', '?', '"']) || is_port {
        return None;
    }

    let first_at = rest.find('@')?;
    let host_end = rest[first_at..].find(['/', '?', '"']).map_or(rest.len(), |end| first_at + end);
    Some(&rest[..rest[..host_end].rfind('@')?]).filter(|password| !password.is_empty())
}

/// Ranges that overlap get one mask.
fn masked(text: &str, mut secrets: Vec<Range<usize>>) -> String {
    secrets.sort_by_key(|secret| (secret.start, Reverse(secret.end)));
    let mut shown = String::with_capacity(text.len());
    let mut done = 0;
    for secret in secrets {
        if secret.start >= done {
            shown.extend([&text[done..secret.start], MASK]);
        }
        done = done.max(secret.end);
    }
    shown + &text[done..]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn passwords_and_secret_variables_are_masked() {
        let variables =
            [("SMTP_PASS", "plum tree"), ("TLS_KEY", "first line\nsecond line"), ("CITY", "Lisbon")];
        for (text, expected) in [
            ("no postgres://app:hunter2@db/shop: down", "no postgres://app:***@db/shop: down"),
            ("redis://:a@b@h/0,amqp://u:p/q#r@h", "redis://:***@h/0,amqp://u:***@h"),
            ("https://h/?api_key=abc&page=2", "https://h/?api_key=***&page=2"),
            ("https://a0123456789b0123456789@git/shop", "https://***@git/shop"),
            (
                "smtp://billing-notifications@example.com:pw@h",
                "smtp://billing-notifications@example.com:***@h",
            ),
            ("DB_PWD=/k9Xw2hQz", "DB_PWD=***"),
            ("UID=app;PWD=hunter2", "UID=app;PWD=***"),
            ("host=db password=abc user=app", "host=db password=*** user=app"),
            (r"+ DB_PASSWORD='it'\''s so' psql", "+ DB_PASSWORD='***' psql"),
            ("+ DB_PASSWORD=two words\nfailed", "+ DB_PASSWORD=***\nfailed"),
            ("+ MYSQL_PWD=hunter2\n+ mysql -phunter2", "+ MYSQL_PWD=***\n+ mysql -p***"),
            ("plum tree in Lisbon: second line", "*** in Lisbon: ***"),
        ] {
            assert_eq!(without_secrets(text, &variables), expected);
        }
    }

    #[test]
    fn what_only_resembles_a_secret_stays() {
        let variables = [("PASSWORD_FILE", "/run/db"), ("HAS_SECRET", "true"), ("PWD", "/srv/shop")];
        for text in [
            "http://host:8080/users/ann@example.com and ssh://git@host:22/shop",
            "http://[::1]:80/@ann failed for ann@example.com",
            "TASKRUNNER_TOKEN=1700000000 cache_key=orders bypass=1 PASS=12, pwd=/srv/app password=",
            "it is true that /run/db is not in /srv/shop",
        ] {
            assert_eq!(without_secrets(text, &variables), text);
        }
    }

    proptest! {
        #[test]
        fn a_password_is_masked_whatever_precedes_it(before in r#"(://|pass=|[+:@'"\\ é\n&?a])*"#) {
            let shown = without_secrets(&format!("{before} db://app:hunter2@db"), &[]);
            prop_assert!(!shown.contains("hunter2"), "{shown}");
        }
    }
}
