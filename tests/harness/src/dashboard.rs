//! A running `taskrunner dashboard`, and requests to it over plain HTTP.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::command_line::taskrunner;
use crate::{CAP, Process, eventually};

pub const PASSWORD_VARIABLE: &str = "TASKRUNNER_DASHBOARD_PASSWORD";

pub struct Dashboard {
    pub process: Process,
    /// With a trailing slash, and without the secret.
    pub url: String,
    /// The end of the printed address. Empty unless it has a secret.
    pub fragment: String,
    /// The `Cookie` header of the session that the secret has started. Every request has it.
    pub session: Option<String>,
}

impl Dashboard {
    pub fn start(redis: &str, password: Option<&str>, args: &[&str]) -> Self {
        let mut command = taskrunner(&["dashboard", "--redis", redis, "--listen", "127.0.0.1:0"]);
        command.args(args).env_remove(PASSWORD_VARIABLE).envs(password.map(|it| (PASSWORD_VARIABLE, it)));
        Self::of(Process::capture(&mut command))
    }

    /// Waits until a process prints its address, and signs in if that has a secret.
    pub fn of(process: Process) -> Self {
        let line = eventually(CAP, || {
            process.stdout().split_once('\n').map(|(line, _)| line.to_owned()).ok_or("no address")
        });
        let printed = line.rsplit(' ').next().expect("a word");
        let (url, fragment) = printed.split_at(printed.find('#').unwrap_or(printed.len()));
        let mut dashboard =
            Self { process, url: url.to_owned(), fragment: fragment.to_owned(), session: None };
        dashboard.session = fragment.strip_prefix("#secret=").map(|secret| dashboard.sign_in(secret));
        dashboard
    }

    /// The address of a page, such as `queue?group=shop&queue=queue`, which signs a browser in.
    pub fn link(&self, page: &str) -> String {
        format!("{}{page}{}", self.url, self.fragment)
    }

    /// Sends the password or the secret. Returns the session's `Cookie` header.
    #[track_caller]
    pub fn sign_in(&self, password: &str) -> String {
        let root = format!("/{}", self.url.splitn(4, '/').last().expect("a path"));
        let form = format!("{}&password={password}", self.get(&root).form());
        let mut answer = self.send(&format!("POST {root}"), &[], &form);
        if answer.status == 307 {
            answer = self.send(&format!("POST {root}{}/", answer.between("Location: ./", '/')), &[], &form);
        }
        format!("Cookie: {}", answer.between("Set-Cookie: ", ';'))
    }

    pub fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.url.split('/').nth(2).expect("an address")).expect("it listens");
        stream.set_read_timeout(Some(CAP)).expect("a timeout");
        stream
    }

    /// `headers` override the default ones, because the first of a name counts.
    pub fn send(&self, line: &str, headers: &[&str], body: &str) -> Answer {
        let headers = headers.iter().copied().chain(self.session.as_deref());
        let headers: String = headers.map(|header| format!("{header}\r\n")).collect();
        let (mut stream, mut text, length) = (self.connect(), String::new(), body.len());
        write!(
            stream,
            "{line} HTTP/1.1\r\n{headers}Host: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
        )
        .expect("it is sent");
        stream.read_to_string(&mut text).expect("an answer");
        Answer { status: text[9..12].parse().expect("a status"), text }
    }

    pub fn get(&self, path: &str) -> Answer {
        self.send(&format!("GET {path}"), &[], "")
    }

    /// Submits a confirmation page. Returns the page that follows.
    #[track_caller]
    pub fn confirm(&self, page: &Answer) -> String {
        let target = page.between("action=\".", '"').replace("&#38;", "&");
        let answer = self.send(&format!("POST {target}"), &[], &page.form());
        self.get(answer.between("Location: .", '\r')).text
    }

    /// Waits until a page has all these texts.
    #[track_caller]
    pub fn shows(&self, path: &str, texts: &[&str]) -> Answer {
        eventually(CAP, || {
            let page = self.get(path);
            match texts.iter().find(|text| !page.text.contains(**text)) {
                Some(missing) => Err((missing, page)),
                None => Ok(page),
            }
        })
    }

    /// Follows redirects.
    pub fn visit(&self, path: &str) -> Answer {
        match self.get(path) {
            page if page.status == 303 => self.visit(page.between("Location: .", '\r')),
            page => page,
        }
    }
}

#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// The headers and the body.
    pub text: String,
}

impl Answer {
    #[track_caller]
    pub fn between(&self, start: &str, end: char) -> &str {
        let found = self.text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
        found.unwrap_or_else(|| panic!("no {start} in {}", self.text)).0
    }

    /// A form body with this page's CSRF token.
    #[track_caller]
    pub fn form(&self) -> String {
        format!("csrf={}", self.between("name=\"csrf\" value=\"", '"'))
    }
}
