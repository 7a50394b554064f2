//! A session of ChromeDriver. The WebDriver crates need an async runtime, and these tests need only a few commands.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use harness::server::free_port;
use harness::{CAP, Process, eventually};
use rustix::process::{Signal, geteuid};
use serde::Deserialize;
use serde_json::{Value, json};
use tempfile::TempDir;

pub(crate) struct Session {
    driver: Process,
    port: u16,
    id: String,
    _profile: TempDir,
}

impl Session {
    pub(crate) fn start() -> Self {
        let (port, profile) = (free_port(), TempDir::new().expect("a directory"));
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}")).env("TMPDIR", profile.path()).process_group(0);
        let driver = Process::spawn(command.stdout(Stdio::null()));
        let mut session = Self { driver, port, id: String::new(), _profile: profile };
        eventually(CAP, || TcpStream::connect((Ipv4Addr::LOCALHOST, port)));
        let mut args = vec![
            "--headless",
            "--window-size=1280,900",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-proxy-server",
            // These only add work to every start and page load.
            "--disable-features=BackForwardCache,RenderDocument,SpareRendererForSitePerProcess",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        ];
        if geteuid().is_root() {
            args.push("--no-sandbox");
        }
        let mut options = json!({"goog:chromeOptions": {"args": args}});
        if let Some(binary) = env::var("CHROMIUM").ok().filter(|path| !path.is_empty()) {
            options["goog:chromeOptions"]["binary"] = binary.into();
        }
        let reply = session.post("", &json!({"capabilities": {"alwaysMatch": options}})).expect("a reply");
        session.id = reply["sessionId"].as_str().unwrap_or_else(|| panic!("no session: {reply}")).to_owned();
        session
    }

    pub(crate) fn command(&self, name: &str, body: Value) -> Result<Value, String> {
        let value = self.post(&format!("/{}/{name}", self.id), &body).expect("chromedriver answers");
        if value["error"].is_null() { Ok(value) } else { Err(value["message"].to_string()) }
    }

    fn post(&self, path: &str, body: &Value) -> io::Result<Value> {
        let (mut stream, body) = (TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?, body.to_string());
        stream.set_read_timeout(Some(3 * CAP))?;
        let head = format!(
            "POST /session{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all((head + &body).as_bytes())?;
        let mut reply = BufReader::new(stream);
        while reply.read_line(&mut String::new())? > "\r\n".len() {}
        Ok(Value::deserialize(&mut serde_json::Deserializer::from_reader(reply))?["value"].take())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The group includes the browser.
        self.driver.signal_group(Signal::KILL);
    }
}
