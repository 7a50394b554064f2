//! The output of `campaign`: one line for each event, as text or as JSON.

use std::time::SystemTime;

use crate::base::{escape_controls, unix_us};
use crate::cli::output::{Format, JsonObject, time_of_day};
use crate::election::{ErrorKind, Event, Reason};

/// A line of `campaign`. All times are Unix microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CampaignLine {
    /// When this program received the event, or when a reading began.
    pub(crate) at_us: u64,
    pub(crate) content: LineContent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LineContent {
    Started {
        id: String,
        key: String,
    },
    Promoted {
        token: u64,
    },
    Demoted {
        token: u64,
        reason: Reason,
        ended_us: u64,
    },
    /// The leader's id, and its token if it has one.
    Leader(Option<(String, Option<u64>)>),
    Error {
        operation: Option<&'static str>,
        kind: &'static str,
        message: String,
    },
    Missed {
        count: u64,
    },
    Stopped,
    /// One reading. It has a token if this instance leads.
    Sample {
        token: Option<u64>,
        done_us: u64,
        prev_us: Option<u64>,
    },
    /// Nothing was read from `prev_us` to the line's time.
    Gap {
        leader: bool,
        prev_us: u64,
    },
}

impl CampaignLine {
    pub(crate) fn now(content: LineContent) -> Self {
        Self { at_us: unix_us(SystemTime::now()), content }
    }

    /// The line for an event that has just been received.
    pub(crate) fn from_event(event: Event) -> Self {
        let at_us = unix_us(SystemTime::now());
        let content = match event {
            Event::Promoted(leadership) => LineContent::Promoted { token: leadership.token() },
            Event::Demoted(demotion) => LineContent::Demoted {
                token: demotion.token,
                reason: demotion.reason,
                ended_us: unix_us(demotion.at.to_system_time()),
            },
            Event::LeaderChanged(leader) => {
                LineContent::Leader(leader.map(|leader| (leader.id, leader.token)))
            }
            Event::Error(error) => LineContent::Error {
                operation: error.operation().map(|operation| operation.as_str()),
                kind: kind(error.kind()),
                message: error.to_string(),
            },
            Event::Missed { count } => LineContent::Missed { count },
            Event::Stopped => LineContent::Stopped,
        };
        Self { at_us, content }
    }

    /// The line without its end.
    pub(crate) fn render(&self, format: Format) -> String {
        match format {
            Format::Json => self.json(),
            Format::Text => self.text(),
        }
    }

    fn json(&self) -> String {
        let object = |event| JsonObject::new("event", event).field("at_us", self.at_us);
        let object = match &self.content {
            LineContent::Started { id, key } => {
                object("started").field("id", id.as_str()).field("key", key.as_str())
            }
            LineContent::Promoted { token } => object("promoted").field("token", *token),
            LineContent::Demoted { token, reason, ended_us } => object("demoted")
                .field("token", *token)
                .field("reason", reason.as_str())
                .field("ended_us", *ended_us),
            LineContent::Leader(leader) => {
                let id = leader.as_ref().map(|(id, _)| id.as_str());
                let token = leader.as_ref().and_then(|(_, token)| *token);
                object("leader").field("id", id).field("token", token)
            }
            LineContent::Error { operation, kind, message } => object("error")
                .field("operation", *operation)
                .field("kind", *kind)
                .field("message", escape_controls(message)),
            LineContent::Missed { count } => object("missed").field("count", *count),
            LineContent::Stopped => object("stopped"),
            LineContent::Sample { token, done_us, prev_us } => object("sample")
                .field("leader", token.is_some())
                .field("token", *token)
                .field("done_us", *done_us)
                .field("prev_us", *prev_us),
            LineContent::Gap { leader, prev_us } => {
                object("gap").field("leader", *leader).field("prev_us", *prev_us)
            }
        };
        object.end()
    }

    /// For people: short enough for a terminal of 80 columns, unless the server says something longer.
    fn text(&self) -> String {
        let (name, details) = match &self.content {
            LineContent::Started { id, .. } => ("started", format!("this instance is {id}")),
            LineContent::Promoted { token } => ("promoted", format!("this instance leads, token {token}")),
            LineContent::Demoted { reason, .. } => {
                ("demoted", format!("this instance no longer leads: {reason}"))
            }
            LineContent::Leader(None) => ("leader", "none is known".to_owned()),
            LineContent::Leader(Some((id, _))) => ("leader", format!("{id} leads")),
            LineContent::Error { message, .. } => ("error", message.clone()),
            LineContent::Missed { count } => ("missed", format!("{count} events were not printed")),
            LineContent::Stopped => ("stopped", String::new()),
            LineContent::Sample { token: Some(token), .. } => ("sample", format!("leads, token {token}")),
            LineContent::Sample { token: None, .. } => ("sample", "does not lead".to_owned()),
            LineContent::Gap { leader, prev_us } => {
                let then = if *leader { "led" } else { "did not lead" };
                ("gap", format!("no reading since {}, when it {then}", time_of_day(*prev_us)))
            }
        };
        let line = format!("{} {name:<9} {details}", time_of_day(self.at_us));
        escape_controls(line.trim_end())
    }
}

fn kind(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Transient => "transient",
        ErrorKind::WrongNode => "wrong_node",
        ErrorKind::Permanent => "permanent",
        ErrorKind::Overrun => "overrun",
        ErrorKind::Panicked => "panicked",
        ErrorKind::System => "system",
        // Calls return the other kinds; no event has them.
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const AT: u64 = 1_800_000_000_123_456;

    fn line(content: LineContent) -> CampaignLine {
        CampaignLine { at_us: AT, content }
    }

    #[test]
    fn every_line_has_its_fields_in_a_fixed_order() {
        let text = |text: &str| text.to_owned();
        let cases = [
            (
                LineContent::Started { id: text("web-1/AB="), key: text("taskrunner:leader:K") },
                r#"{"event":"started","at_us":1800000000123456,"id":"web-1/AB=","key":"taskrunner:leader:K"}"#,
                "08:00:00.123Z started   this instance is web-1/AB=",
            ),
            (
                LineContent::Promoted { token: 9_007_199_254_740_990 },
                r#"{"event":"promoted","at_us":1800000000123456,"token":9007199254740990}"#,
                "08:00:00.123Z promoted  this instance leads, token 9007199254740990",
            ),
            (
                LineContent::Demoted { token: 7, reason: Reason::Expired, ended_us: AT - 1 },
                r#"{"event":"demoted","at_us":1800000000123456,"token":7,"reason":"expired","ended_us":1800000000123455}"#,
                "08:00:00.123Z demoted   this instance no longer leads: no renewal was answered in time",
            ),
            (
                LineContent::Leader(None),
                r#"{"event":"leader","at_us":1800000000123456,"id":null,"token":null}"#,
                "08:00:00.123Z leader    none is known",
            ),
            (
                LineContent::Leader(Some((text("G"), None))),
                r#"{"event":"leader","at_us":1800000000123456,"id":"G","token":null}"#,
                "08:00:00.123Z leader    G leads",
            ),
            (
                LineContent::Leader(Some((text("B"), Some(8)))),
                r#"{"event":"leader","at_us":1800000000123456,"id":"B","token":8}"#,
                "08:00:00.123Z leader    B leads",
            ),
            (
                LineContent::Error {
                    operation: Some("renew"),
                    kind: "transient",
                    message: text("no \"answer\""),
                },
                r#"{"event":"error","at_us":1800000000123456,"operation":"renew","kind":"transient","message":"no \"answer\""}"#,
                "08:00:00.123Z error     no \"answer\"",
            ),
            (
                LineContent::Error { operation: None, kind: "overrun", message: text("late") },
                r#"{"event":"error","at_us":1800000000123456,"operation":null,"kind":"overrun","message":"late"}"#,
                "08:00:00.123Z error     late",
            ),
            (
                LineContent::Missed { count: 3 },
                r#"{"event":"missed","at_us":1800000000123456,"count":3}"#,
                "08:00:00.123Z missed    3 events were not printed",
            ),
            (
                LineContent::Stopped,
                r#"{"event":"stopped","at_us":1800000000123456}"#,
                "08:00:00.123Z stopped",
            ),
            (
                LineContent::Sample { token: Some(7), done_us: AT + 2, prev_us: None },
                r#"{"event":"sample","at_us":1800000000123456,"leader":true,"token":7,"done_us":1800000000123458,"prev_us":null}"#,
                "08:00:00.123Z sample    leads, token 7",
            ),
            (
                LineContent::Sample { token: None, done_us: AT, prev_us: Some(AT - 5000) },
                r#"{"event":"sample","at_us":1800000000123456,"leader":false,"token":null,"done_us":1800000000123456,"prev_us":1800000000118456}"#,
                "08:00:00.123Z sample    does not lead",
            ),
            (
                LineContent::Gap { leader: true, prev_us: AT - 1 },
                r#"{"event":"gap","at_us":1800000000123456,"leader":true,"prev_us":1800000000123455}"#,
                "08:00:00.123Z gap       no reading since 08:00:00.123Z, when it led",
            ),
        ];
        for (content, json, text) in cases {
            let line = line(content);
            assert_eq!(line.render(Format::Json), json);
            assert_eq!(line.render(Format::Text), text);
            serde_json::from_str::<Value>(json).unwrap_or_else(|error| panic!("{json}: {error}"));
        }
    }

    #[test]
    fn what_the_server_says_stays_in_one_line_and_off_the_terminal() {
        let error = line(LineContent::Error {
            operation: Some("connect"),
            kind: "transient",
            message: "two\nlines\u{1b}[2J".to_owned(),
        });
        let leader = line(LineContent::Leader(Some(("evil\r\u{9b}1m".to_owned(), None))));
        for format in [Format::Json, Format::Text] {
            let rendered = error.render(format);
            assert!(!rendered.contains(char::is_control), "{rendered:?}");
        }
        assert!(!leader.render(Format::Text).contains(char::is_control));
        let parsed: Value = serde_json::from_str(&leader.render(Format::Json)).expect("valid JSON");
        assert_eq!(parsed["id"], "evil\r\u{9b}1m", "an id is data, and arrives as it was");
    }

    #[test]
    fn a_time_that_cannot_be_shown_is_shown_as_the_nearest() {
        let last = CampaignLine { at_us: u64::MAX, content: LineContent::Stopped }.render(Format::Text);
        assert_eq!(last, "23:59:59.999Z stopped");
    }
}
