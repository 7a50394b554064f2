//! Groups the options of `taskrunner run` in its help. Several of them are declared once for all commands.

use clap::Command;

/// The only options that `-h` shows.
const COMMON: &[&str] = &["group", "redis", "restart", "cron", "once_per", "timeout", "ttl"];

const HEADINGS: [(&str, &[&str]); 6] = [
    ("Schedules", &["every", "zone", "missed", "max_late", "commands_differ"]),
    ("Failures", &["retries", "retry_delay", "on_failure", "notify", "capture"]),
    ("Stopping", &["grace", "finish", "linger"]),
    ("This instance", &["name", "priority", "http", "try_once", "try_for"]),
    (
        "The lease",
        &["lease_prefix", "wait", "jitter", "safety_margin", "on_renew_error", "strict", "longest_ttl"],
    ),
    ("TLS", &["ca", "cert", "key"]),
];

/// A trait, because clap's derive can only call methods.
pub(super) trait Headings {
    fn with_headings(self) -> Self;
}

impl Headings for Command {
    fn with_headings(mut self) -> Self {
        for (heading, options) in
            [(None, COMMON)].into_iter().chain(HEADINGS.map(|(name, it)| (Some(name), it)))
        {
            for (at, option) in options.iter().enumerate() {
                self = self.mut_arg(option, |it| {
                    it.help_heading(heading).display_order(at).hide_short_help(heading.is_some())
                });
            }
        }
        self.after_help("--help has examples, exit statuses and all other options.")
    }
}
