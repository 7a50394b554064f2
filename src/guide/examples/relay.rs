//! A relay that tails a file, and goes on where the last leader stopped.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::{sync::mpsc, time::Duration};
use taskrunner::election::{Elector, Leadership, WorkResult};

pub(crate) fn relay(
    leadership: &Leadership,
    mut log: impl BufRead + Seek,
    mut send: impl FnMut(u64, &[u8]) -> io::Result<()>,
) -> WorkResult {
    let mut offset = match leadership.checkpoint()? {
        Some(saved) => String::from_utf8(saved)?.parse()?,
        None => 0,
    };
    log.seek(SeekFrom::Start(offset))?;
    let mut line = Vec::new();
    loop {
        leadership.check()?;
        log.read_until(b'\n', &mut line)?;
        if line.ends_with(b"\n") {
            send(offset, &line)?;
            offset += line.len() as u64;
            line.clear();
            leadership.save_checkpoint(offset.to_string())?; // Works even if a handover has begun.
        } else {
            leadership.sleep(Duration::from_millis(100))?; // Waits for the rest of the line.
        }
    }
}

/// Names the file by the line's offset, so that a repeat only replaces it with the same bytes.
fn deliver(token: u64, offset: u64, line: &[u8]) -> io::Result<()> {
    let draft = format!("outbox/.draft-{token}");
    let mut file = File::create(&draft)?;
    file.write_all(line)?;
    file.sync_all()?;
    fs::rename(draft, format!("outbox/{offset:020}"))?;
    File::open("outbox")?.sync_all() // A power cut could otherwise undo the rename.
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    fs::create_dir_all("outbox")?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "relay")
        .lead(|leadership| {
            let log = BufReader::new(File::open("events.log")?);
            relay(&leadership, log, |offset, line| deliver(leadership.token(), offset, line))
        })
        .start()?;
    signals.recv()?;
    Ok(elector.stop()?)
}

#[test]
fn the_relay_goes_on_from_its_checkpoint_and_saves_during_a_handover() -> WorkResult {
    let leadership = Leadership::for_test(1);
    leadership.save_checkpoint("4")?;
    let _job = leadership.hold_release()?; // Keeps the lease after the term, as `lead` does.

    let mut sent = Vec::new();
    let ended = relay(&leadership, io::Cursor::new("one\ntwo\nthree\n"), |offset, line| {
        sent.push((offset, line.to_vec()));
        leadership.step_down();
        Ok(())
    });
    assert!(ended.is_err());
    assert_eq!(sent, [(4, b"two\n".to_vec())]);
    assert_eq!(leadership.checkpoint()?, Some(b"8".to_vec()));
    Ok(())
}
