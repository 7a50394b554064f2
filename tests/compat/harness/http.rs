//! An HTTP client for the program's pages.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use harness::eventually;
use harness::server::free_port;

use super::LIMIT;

/// An address for `--http` or `--listen`.
///
/// Linux has a whole range of loopback addresses. There it is made of the process id, so that no other test
/// run can take the port.
pub(crate) fn http_address() -> String {
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let host = if cfg!(target_os = "linux") { format!("127.{}.{b}.{c}", a + 1) } else { "127.0.0.1".into() };
    format!("{host}:{}", free_port())
}

pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) content_type: String,
    pub(crate) body: String,
    head: String,
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        header(self.head.lines(), name)
    }
}

/// Sends a request such as `GET /leader`, as soon as the address is served.
#[track_caller]
pub(crate) fn http(address: &str, request: &str) -> Response {
    http_with(address, request, &[], "")
}

/// Like [`http`], with header lines and a body. A request with a body is sent only once.
#[track_caller]
pub(crate) fn http_with(address: &str, request: &str, headers: &[&str], body: &str) -> Response {
    let mut lines = vec![format!("{request} HTTP/1.1"), "Connection: close".to_owned()];
    lines.extend(headers.iter().map(|line| (*line).to_owned()));
    lines.extend(header(headers.iter().copied(), "Host").is_none().then(|| format!("Host: {address}")));
    lines.extend((!body.is_empty()).then(|| format!("Content-Length: {}", body.len())));
    let message = format!("{}\r\n\r\n{body}", lines.join("\r\n"));
    let answer = eventually(LIMIT, || {
        let answer = exchange(TcpStream::connect(address)?, &message);
        assert!(answer.is_ok() || body.is_empty(), "{request}: {answer:?}");
        answer
    });
    let (head, body) = answer.split_once("\r\n\r\n").expect("an HTTP response");
    Response {
        status: head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status"),
        content_type: header(head.lines(), "Content-Type").unwrap_or_default().to_lowercase(),
        body: body.to_owned(),
        head: head.to_owned(),
    }
}

fn exchange(mut stream: TcpStream, message: &str) -> io::Result<String> {
    let mut answer = String::new();
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(message.as_bytes())?;
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

fn header<'a>(lines: impl Iterator<Item = &'a str>, name: &str) -> Option<&'a str> {
    let mut headers = lines.filter_map(|line| line.split_once(": "));
    headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}
