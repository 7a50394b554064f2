//! The dashboard over plain HTTP: its guards, and what counts as a problem. tests/browser covers pages and actions.

mod guards;
mod jobs;
mod on_call;
mod problems;
mod standbys;

use std::io::{Read, Write};
use std::net::TcpStream;

pub(crate) use harness::dashboard::Dashboard;
use harness::{CAP, eventually};

#[derive(Debug)]
pub(crate) struct Answer {
    status: u16,
    /// The headers and the body.
    pub(crate) text: String,
}

impl Answer {
    #[track_caller]
    fn between(&self, start: &str, end: char) -> &str {
        let found = self.text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
        found.unwrap_or_else(|| panic!("no {start} in {}", self.text)).0
    }

    /// A form body with this page's CSRF token.
    #[track_caller]
    fn form(&self) -> String {
        format!("csrf={}", self.between("name=\"csrf\" value=\"", '"'))
    }
}

impl Dashboard {
    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.url.split('/').nth(2).expect("an address")).expect("it listens");
        stream.set_read_timeout(Some(CAP)).expect("a timeout");
        stream
    }

    /// `headers` override the default ones, because the first of a name counts.
    fn send(&self, line: &str, headers: &[&str], body: &str) -> Answer {
        let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
        let (mut stream, mut text, length) = (self.connect(), String::new(), body.len());
        write!(
            stream,
            "{line} HTTP/1.1\r\n{headers}Host: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
        )
        .expect("it is sent");
        stream.read_to_string(&mut text).expect("an answer");
        Answer { status: text[9..12].parse().expect("a status"), text }
    }

    fn get(&self, path: &str) -> Answer {
        self.send(&format!("GET {path}"), &[], "")
    }

    /// Submits a confirmation page. Returns the page that follows.
    #[track_caller]
    pub(crate) fn confirm(&self, page: &Answer) -> String {
        let target = page.between("action=\".", '"').replace("&#38;", "&");
        let answer = self.send(&format!("POST {target}"), &[], &page.form());
        self.get(answer.between("Location: .", '\r')).text
    }

    /// Waits until a page has all these texts.
    #[track_caller]
    pub(crate) fn shows(&self, path: &str, texts: &[&str]) -> Answer {
        eventually(CAP, || {
            let page = self.get(path);
            match texts.iter().find(|text| !page.text.contains(**text)) {
                Some(missing) => Err((missing, page)),
                None => Ok(page),
            }
        })
    }
}
