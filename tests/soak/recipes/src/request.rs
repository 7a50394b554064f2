//! An HTTP request with `ureq`.

use std::{thread, time::Duration};
use taskrunner::crossbeam_channel::{bounded, select};
use taskrunner::election::{Leadership, WorkResult};

pub fn long_poll(url: &str, leadership: &Leadership, handle: impl Fn(String)) -> WorkResult {
    let config = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(60)));
    let agent = config.build().new_agent();
    loop {
        leadership.check()?;
        leadership.alive();
        let request = agent.get(url);
        let (reply, replies) = bounded(1);
        // Not `leadership.spawn`, which the handover would wait for.
        thread::spawn(move || {
            _ = reply.send(request.call().and_then(|response| response.into_body().read_to_string()));
        });
        select! {
            recv(replies) -> body => handle(body??),
            recv(leadership.lost()) -> _ => return Ok(()),
        }
    }
}
