//! An instance that elects with rslock. It stops when its input ends. Arguments: URL, key, ttl (ms).

use std::error::Error;
use std::time::Duration;
use std::{env, io, process, thread};

use rslock::LockManager;
use tokio::time::sleep;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Vec::from_iter(env::args());
    let [_, url, key, ttl_ms] = &arguments[..] else { return Err("expected a URL, a key and a ttl".into()) };
    let ttl = Duration::from_millis(ttl_ms.parse()?);
    let mut manager = LockManager::new(vec![url.as_str()]);
    manager.set_retry(3, Duration::from_millis(50));
    let input = thread::spawn(|| io::copy(&mut io::stdin(), &mut io::sink()));
    println!("\rready {}", process::id());

    let lock = loop {
        if input.is_finished() {
            return Ok(());
        }
        if let Ok(lock) = manager.lock(key.as_str(), ttl).await {
            break lock;
        }
    };

    while !input.is_finished() {
        // This fails if anybody has touched the lock.
        manager.extend(&lock, ttl).await?;
        println!("\r{} 1", process::id());
        sleep(Duration::from_millis(10)).await;
    }
    manager.unlock(&lock).await;
    Ok(())
}
