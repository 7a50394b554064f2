//! A call into async code from a handler. A real async client, such as a cloud SDK, works the same way.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use crate::Result;

const TIMEOUT: Duration = Duration::from_secs(10);

pub struct Webhook {
    address: String,
    /// All workers share it. They are plain threads, so they may block on it.
    runtime: Runtime,
}

impl Webhook {
    pub fn new(address: &str) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(Self { address: address.to_owned(), runtime })
    }

    /// A task's timeout cannot interrupt a call, so this has its own.
    pub fn announce(&self, order: i64) -> Result<()> {
        self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, put(&self.address, order)).await? })
    }
}

async fn put(address: &str, order: i64) -> Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("PUT /orders/{order} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes()).await?;
    let mut status = String::new();
    BufReader::new(stream.take(200)).read_line(&mut status).await?;
    match status.split(' ').nth(1) {
        Some(code) if code.starts_with('2') => Ok(()),
        _ => Err(format!("the webhook answered {:?}", status.trim()).into()),
    }
}
