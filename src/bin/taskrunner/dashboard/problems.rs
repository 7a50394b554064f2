//! What is wrong, since when, and why. The guide's page on the dashboard lists these rules.

mod groups;
mod jobs;
mod queues;

use std::fmt;
use std::time::Duration;

use taskrunner::election::Finding;

pub(crate) use self::groups::{of_election, of_group, of_shards};
pub(crate) use self::queues::of_queue;
use super::link::Link;
use super::text;

/// How long a deploy or a failover may leave work unattended.
const HANDOVER: Duration = Duration::from_secs(10);

/// A colour with a meaning, most urgent first. It displays as a CSS class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Critical,
    Warning,
    Active,
    Good,
    Neutral,
}

pub(crate) struct Problem {
    pub(crate) tone: Tone,
    /// One or two words, for a badge.
    pub(crate) label: &'static str,
    pub(crate) title: String,
    pub(crate) detail: String,
    /// An error message that follows the detail.
    pub(crate) quote: Option<String>,
    pub(crate) when: Option<String>,
    pub(crate) link: Option<Link>,
}

impl Problem {
    fn new(tone: Tone, label: &'static str, title: String, detail: impl Into<String>) -> Self {
        Self { tone, label, title, detail: detail.into(), quote: None, when: None, link: None }
    }

    fn when(self, when: Option<String>) -> Self {
        Self { when, ..self }
    }

    fn quote(self, quote: Option<String>) -> Self {
        Self { quote, ..self }
    }

    fn link(self, link: Link) -> Self {
        Self { link: Some(link), ..self }
    }

    pub(crate) fn unreadable(name: &str, error: String) -> Self {
        Self::new(Tone::Critical, "Unreadable", format!("{name} cannot be read"), "").quote(Some(error))
    }

    pub(crate) fn of_server(finding: &Finding) -> Option<Self> {
        // A missing permission to read the settings is no fault of the server.
        let advice = finding.advice.as_ref().filter(|_| finding.subject != "info")?;
        let (tone, title) = match finding.subject {
            "memory" => (Tone::Critical, "Redis is at or near its memory limit".to_owned()),
            "writes" => (Tone::Critical, "Redis cannot write to disk".to_owned()),
            subject => (Tone::Warning, format!("Redis has an unsafe {subject} setting")),
        };
        let advice = advice.replace("(--strict", "(taskrunner run --strict");
        let detail = format!("{}. {}.", text::capitalized(&finding.text), text::capitalized(advice));
        Some(Self::new(tone, "Server", title, detail))
    }
}

impl fmt::Display for Tone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
            Self::Active => "active",
            Self::Good => "good",
            Self::Neutral => "neutral",
        })
    }
}
