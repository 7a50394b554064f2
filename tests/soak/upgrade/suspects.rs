//! The record of a suspect, to which both builds add their hosts.

use std::time::Duration;

use harness::command_line::taskrunner;
use harness::{CAP, Server, eventually, run};
use taskrunner::runner::{Client, Task, TaskResult};

use super::fleet::MixedGroup;
use super::instance::Payload;
use super::instance::suspects::{ENDLESS, host};
use super::ledger::Build;
use super::{GROUP, create_users};

#[test]
fn each_build_keeps_the_hosts_that_the_other_has_recorded() -> TaskResult {
    let server = Server::start();
    create_users(&server, "");
    let send = |command: String| server.command(&Vec::from_iter(command.split(' ')));
    let client = Client::builder(server.url(), GROUP).call_limit(CAP).connect()?;

    // This is what three crashes leave of a task.
    send(format!("XGROUP CREATE {GROUP}:queue {GROUP} 0 MKSTREAM"));
    let id = Task::<Payload>::new(ENDLESS).dispatch(&client, &(0, Duration::ZERO))?;
    send(format!("XREADGROUP GROUP {GROUP} {GROUP}_gone_1 STREAMS {GROUP}:queue >"));
    let claim = format!("XCLAIM {GROUP}:queue {GROUP} {GROUP}_gone_1 0 {id} IDLE 60000 RETRYCOUNT 3 JUSTID");
    assert_eq!(send(claim).list().len(), 1);

    let mut fleet = MixedGroup::new(&server.url());
    for build in [Build::Released, Build::Current, Build::Released] {
        fleet.add(build);
        fleet.kill_oldest(|ledger, instance| ledger.timeline.is_running(ENDLESS, instance));
    }

    // The last crash counts only once another instance has noticed it.
    let hosts = fleet.ledger.killed[..2].iter().map(|instance| host(instance.pid));
    let expected = Vec::from_iter(hosts).join(" and then ");
    eventually(CAP, || {
        let shown = run(&mut taskrunner(&["queue", "show", &id, "--group", GROUP, "--redis", &server.url()]));
        String::from_utf8_lossy(&shown.stdout).contains(&expected).then_some(()).ok_or(shown)
    });
    Ok(())
}
